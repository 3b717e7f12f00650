/** Every kind of call, from its start until a program has given up what it returns. */
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type Client, type Lock } from "../../../../src/client/sdk/index.ts";

export interface Scene {
  readonly kv: Client;
  /** A client that meets no fault. */
  readonly other: Client;
  readonly endpoints: string;
  /** It exists, and is the prefix of all keys of this case. */
  readonly key: string;
  /** Of the key. */
  readonly revision: number;
  readonly signal: AbortSignal;
}

type Call = (scene: Scene) => Promise<unknown>;

/** A lease that is left behind outlasts the test. */
const ttl = 3600;
/** Lets the work in the background begin, so that its steps are interrupted, too. */
const HOLD_MS = 30;

async function hold(taking: Promise<AsyncDisposable | undefined>): Promise<void> {
  const held = await taking;
  await sleep(HOLD_MS);
  await held?.[Symbol.asyncDispose]();
}

async function drain(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items);
}

/** Reads one item, and leaves while it waits for the next. */
async function readAndLeave(items: AsyncIterableIterator<unknown>): Promise<void> {
  await items.next();
  await Promise.all([items.next(), sleep(HOLD_MS).then(() => items.return?.())]);
}

async function contend({ other, key }: Scene, take: () => Promise<Lock | undefined>): Promise<void> {
  const first = await other.lock(key, { ttl });
  const released = sleep(3 * HOLD_MS).then(() => first.release());
  await hold(take()).finally(() => released);
}

/** The type makes a new method of the client fail the build until it is listed. */
const METHODS: Record<Exclude<keyof Client, symbol | "bytes" | "json" | "withPrefix">, Call> = {
  get: ({ kv, key, signal }) => kv.get(key, { signal }),
  ttl: ({ kv, key, signal }) => kv.ttl(key, { signal }),
  put: ({ kv, key, signal }) => kv.put(key, "", { signal, ttl }),
  delete: ({ kv, key, signal }) => kv.delete(key, { signal }),
  update: ({ kv, key, signal }) => kv.update(key, (old) => `${old}+`, { signal }),
  transaction: ({ kv, key, signal }) => kv.transaction({ success: [{ put: key, value: "" }] }, { signal }),
  list: ({ kv, key, signal }) => drain(kv.list({ prefix: key, signal })),
  keys: ({ kv, key, signal }) => drain(kv.keys({ prefix: key, signal })),
  count: ({ kv, key, signal }) => kv.count({ prefix: key, signal }),
  history: ({ kv, key, revision, signal }) => drain(kv.history({ key, fromRevision: revision, signal })),
  watch: ({ kv, key, revision, signal }) => readAndLeave(kv.watch({ key, fromRevision: revision, signal })),
  async mirror({ kv, other, key, signal }) {
    const mirror = await kv.mirror({ prefix: key, signal });
    const { revision } = await other.put("elsewhere", "");
    await mirror.reach(revision, { signal }).finally(() => mirror.close());
  },
  lease: async ({ kv, signal }) => (await kv.lease({ ttl, signal })).revoke({ signal }),
  register: ({ kv, key, signal }) => hold(kv.register(`${key}/service`, "", { ttl, signal })),
  lock: (scene) => contend(scene, () => scene.kv.lock(scene.key, { ttl, signal: scene.signal })),
  tryLock: ({ kv, key, signal }) => hold(kv.tryLock(key, { ttl, signal })),
  withLock: ({ kv, key, signal }) =>
    kv.withLock(key, (lock) => kv.put(key, "", { guard: lock.guard, signal: lock.signal }), { ttl, signal }),
  campaign: ({ kv, key, signal }) => hold(kv.campaign(key, "me", { ttl, signal })),
  leader: ({ kv, key, signal }) => kv.leader(key, { signal }),
  observe: ({ kv, key, signal }) => readAndLeave(kv.observe(key, { signal })),
  async close({ kv, key, signal }) {
    const options = { ttl, signal };
    const reads = [kv.watch({ key, signal }).next(), kv.observe(key, { signal }).next()];
    const ended = Promise.allSettled(reads);
    await Promise.allSettled([
      kv.lock(key, options),
      kv.register(`${key}-service`, "", options),
      kv.mirror({ prefix: key, signal }),
    ]);
    await kv.close();
    await ended;
  },
};

export const CALLS: Readonly<Record<string, Call>> = {
  ...METHODS,
  connect: ({ endpoints, signal }) =>
    hold(connect({ endpoints: [endpoints, endpoints], signal, timeoutMs: Infinity })),
  updateOfTwo: ({ kv, key, signal }) => kv.update([key, `${key}2`], () => ["a", "b"], { signal }),
  tryHeldLock: (scene) => contend(scene, () => scene.kv.tryLock(scene.key, { ttl, signal: scene.signal })),
  unreadWatch: async ({ kv, key, signal }) => kv.watch({ key, signal }).return?.(),
};
