/**
 * Interrupts every kind of call at each of its steps on the wire, and prints what went wrong. No call has a timeout, so whatever is left
 * behind stays. The seed decides whether a call has to connect first, and how many turns and microtasks pass between a step and its fault.
 */
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { requireDefined } from "../../../../src/base/assert.ts";
import { Random } from "../../../../src/base/random.ts";
import { PROBE_TIMEOUT_BACKOFF } from "../../../../src/client/core/endpoint-picker.ts";
import { LIVENESS_CHECK_INTERVAL_MS } from "../../../../src/client/core/silence.ts";
import { connect, KvError } from "../../../../src/client/sdk/index.ts";
import { CALLS, type Scene } from "./calls.ts";
import { FrameRelay } from "./frame-relay.ts";
import { openResources, OWNER, recordResources } from "./resources.ts";

export interface Report {
  readonly cases: number;
  readonly problems: readonly string[];
}

interface Fault {
  /** "cut" and "silent" hit the present connections, and "down" also all later ones. */
  readonly member?: "cut" | "silent" | "down";
  readonly program?: "abort" | "close";
}

const FAULTS: readonly Fault[] = [
  { program: "abort" },
  { program: "close" },
  { member: "cut" },
  { member: "silent" },
  { member: "cut", program: "abort" },
  { member: "down", program: "abort" },
  { member: "down", program: "close" },
];
const INTERRUPTED: ReadonlySet<string> = new Set(["aborted", "closed", "unknownOutcome", "lockLost"]);
/**
 * On a busy machine, the client's probe timeout doubles up to its maximum. Connecting then takes up to two such timeouts, noticing the
 * silence one, and connecting again two. One more is for the call itself.
 */
const PATIENCE_MS = 6 * requireDefined(PROBE_TIMEOUT_BACKOFF.maxMs, "the probe timeout has a maximum");
/** How long the client tries to revoke a lease that it gives up. */
const REVOKE_MS = 2000;
const CASES_AT_ONCE = 100;
/** What an open client keeps: its socket, the checks of its endpoint, and the timers of grpc-js. */
const OF_CONNECTION = /^socket|^setInterval 500 |^\w+ \S+ at [^/]*\S*grpc-js/;

interface Case {
  readonly call: string;
  readonly fault: Fault;
  /** 0: as the call is made. */
  readonly step: number;
  readonly mustConnect: boolean;
  readonly turns: number;
  readonly microtasks: number;
}

const { port, seed }: Record<"port" | "seed", number> = JSON.parse(process.argv[2] ?? "");
const problems: string[] = [];
recordResources();
const other = await connect({ endpoints: `127.0.0.1:${port}`, timeoutMs: Infinity });

/** Rejects unless `find` comes to return nothing. */
async function expectNone(when: string, find: () => readonly string[]): Promise<void> {
  const deadline = performance.now() + PATIENCE_MS;
  while (find().length > 0) {
    if (performance.now() > deadline) throw new Error(`${when}: ${find().join("; ")}`);
    await sleep(20);
  }
}

/** Settles as `work` does, or rejects if it hangs. Time is summed per check, as in the client, so that a stall of this process does not count. */
async function settled(what: string, work: Promise<unknown>): Promise<void> {
  const done = work.then(() => true);
  for (let waitedMs = 0; waitedMs < PATIENCE_MS; waitedMs += LIVENESS_CHECK_INTERVAL_MS)
    if (await Promise.race([done, sleep(LIVENESS_CHECK_INTERVAL_MS, false, { ref: false })])) return;
  throw new Error(`${what} hangs`);
}

/** Makes the call, and strikes at its step. Resolves to the number of steps. */
async function interrupt(each: Case, scene: Omit<Scene, "signal">, relay: FrameRelay): Promise<number> {
  const { member, program } = each.fault;
  const controller = new AbortController();
  const strike = async (): Promise<void> => {
    relay.isDown = member === "down";
    if (member === "cut") relay.cut();
    else if (member !== undefined) relay.silence();
    for (let turn = 0; turn < each.turns; turn++) await nextTurn();
    for (let task = 0; task < each.microtasks; task++) await Promise.resolve();
    if (program === "abort") controller.abort();
    if (program === "close") await scene.kv.close({ timeoutMs: 100 });
  };
  let steps = 0;
  let struck = Promise.resolve();
  relay.onStep = () => {
    if (steps++ === each.step) struck = strike();
  };
  const call = Promise.resolve(CALLS[each.call]?.({ ...scene, signal: controller.signal }));
  relay.onStep();
  await settled("the call", call).catch((error: unknown) => {
    if (program === undefined || !(error instanceof KvError) || !INTERRUPTED.has(error.code)) throw error;
  });
  relay.onStep = () => {};
  await settled("close()", struck);
  return steps;
}

async function check(each: Case, key: string, relay: FrameRelay): Promise<number> {
  const { revision } = await other.put(key, "");
  const endpoints = await relay.listen();
  const kv = await connect({ endpoints, timeoutMs: Infinity });
  try {
    if (each.mustConnect)
      await expectNone("after a cut", () => {
        // A probe that was under way may connect again.
        relay.cut();
        return openResources(key).filter((open) => open.startsWith("socket"));
      });
    const startMs = performance.now();
    const steps = await interrupt(each, { kv, other, endpoints, key, revision }, relay);
    // A watcher is an open stream. A renewal is one, too, or a timer.
    await expectNone("after the call", () => [
      ...openResources(key).filter((open) => !OF_CONNECTION.test(open)),
      ...(relay.openStreams > 0 ? ["an open stream"] : []),
    ]);
    const couldRevoke = !relay.isDown && performance.now() - startMs < REVOKE_MS;
    if (couldRevoke && (await other.count({ prefix: `${key}/` })) > 0)
      throw new Error("a leased key is left");
    if (((await other.get(key))?.version ?? 0) > 2) throw new Error("a write was applied twice");
    return steps;
  } finally {
    await settled("close()", kv.close());
  }
}

const relays: FrameRelay[] = [];

/** Resolves to the number of steps. */
async function run(each: Case): Promise<number> {
  const key = JSON.stringify({ seed, ...each });
  const relay = new FrameRelay(port);
  relays.push(relay);
  try {
    return await OWNER.run(key, check, each, key, relay);
  } catch (error) {
    problems.push(`${key}: ${String(error)}`);
    return 0;
  } finally {
    relay.retire();
  }
}

const random = new Random(seed);
const cases: Case[] = [];
for (const [index, call] of Object.keys(CALLS).entries()) {
  const mustConnect = (seed + index) % 2 === 0;
  const steps = await run({ call, fault: {}, step: -1, mustConnect, turns: 0, microtasks: 0 });
  // Before `connect` has resolved, there is nothing to close.
  for (const fault of FAULTS.filter(({ program }) => call !== "connect" || program !== "close"))
    for (let step = 0; step < steps; step++)
      cases.push({ call, fault, step, mustConnect, turns: random.int(0, 3), microtasks: random.int(0, 20) });
}
const queue = random.shuffle(cases).values();
await Promise.all(
  Array.from({ length: CASES_AT_ONCE }, async () => {
    for (const each of queue) if (problems.length < 20) await run(each);
  }),
);
await other.close();
await expectNone("after close()", openResources).catch((error: unknown) => problems.push(String(error)));
for (const relay of relays) relay.cut();
process.stdout.write(JSON.stringify({ cases: cases.length, problems } satisfies Report));
