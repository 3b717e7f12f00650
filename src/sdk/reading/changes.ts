/** Implements `watch` and `history`, which yield changes with decoded values. */
import { defined } from "../../base/assert.ts";
import { integerOf, rangeOf, requireOptions, requireType } from "../arguments.ts";
import type { Connection } from "../../client-core/connection.ts";
import { endable } from "../endable.ts";
import { KvError } from "../../client-core/errors.ts";
import { RPCS } from "../../client-core/rpcs.ts";
import type {
  Change,
  ChangesOptions,
  InvalidOptions,
  Keys,
  PastChange,
  WatchEvent,
  WatchOptions,
} from "../types.ts";
import { changeOf, entryOf, unlessInvalid, type Codec } from "../values.ts";
import { Watch, type RawEvent } from "../watch.ts";

export function watch<Value>(
  connection: Connection,
  options: Keys & WatchOptions,
  codec: Codec<Value, never>,
  closing: AbortSignal,
): AsyncGenerator<WatchEvent<Value>> {
  requireOptions(options, "key", "prefix", "fromRevision", "previous", "onInvalid");
  requireType(options.previous, "boolean", "previous");
  requireType(options.onInvalid, "function", "onInvalid");
  const range = rangeOf(options);
  return endable(
    options.signal,
    (signal) => eventsOf(new Watch(connection, range, { ...options, signal }), options, codec),
    closing,
  );
}

async function* eventsOf<Value>(
  source: Watch,
  options: WatchOptions,
  codec: Codec<Value, never>,
): AsyncGenerator<WatchEvent<Value>> {
  const decode = (event: RawEvent): Promise<Change<Value>> =>
    options.previous === true ? withPrevious(event, codec) : changeOf(event.kv, codec);
  for await (const { events } of source.revisions()) {
    // The whole revision is decoded first. Invalid values may be skipped, so only then is it known which event is the
    // last.
    const changes: Change<Value>[] = [];
    let failure: { readonly error: unknown } | undefined;
    try {
      for (const event of events) {
        const change = await unlessInvalid(decode(event), options);
        if (change !== undefined) changes.push(change);
      }
    } catch (error) {
      failure = { error };
    }
    for (const change of changes) {
      if (source.isStopped) return;
      const value = failure === undefined && change === changes.at(-1);
      yield Object.defineProperty(change, "isLastOfRevision", { value }) as WatchEvent<Value>;
    }
    if (failure !== undefined && !source.isStopped) throw failure.error;
  }
}

async function withPrevious<Value>(
  { kv, prev_kv: old }: RawEvent,
  codec: Codec<Value, never>,
): Promise<Change<Value>> {
  const revision = Number(kv.mod_revision);
  // The server omits a previous value that is compacted, which would look like a new key.
  if (!old && kv.version !== 1n)
    throw new KvError("compacted", `the values before revision ${revision} are gone`, { revision });
  // An invalid previous value is ignored, so that the event which corrects it is still delivered.
  const previous = old ? await entryOf(old, codec).catch(() => undefined) : undefined;
  return Object.assign(await changeOf(kv, codec), { previous });
}

export function history<Value>(
  connection: Connection,
  options: Keys & ChangesOptions & InvalidOptions,
  codec: Codec<Value, never>,
): AsyncGenerator<PastChange<Value>> {
  requireOptions(options, "key", "prefix", "fromRevision", "onInvalid");
  requireType(options.onInvalid, "function", "onInvalid");
  return endable(options.signal, (signal) => pastChanges(connection, { ...options, signal }, codec));
}

/** Each page has the whole timeout, so a slow consumer does not run out of time. */
async function* pastChanges<Value>(
  connection: Connection,
  options: Keys & ChangesOptions & InvalidOptions,
  codec: Codec<Value, never>,
): AsyncGenerator<PastChange<Value>> {
  const { key: start, range_end: rangeEnd } = rangeOf(options);
  const request = {
    key: start,
    rangeEnd,
    firstRevision: integerOf(options.fromRevision, "fromRevision"),
    withValues: true,
  };

  let cursor = "";
  do {
    const page = await connection.read(RPCS.changes, { ...request, cursor }, connection.budgetOf(options));
    // A page has no cluster id, so this extra call detects whether the frontend has replaced its cluster.
    await connection.read(RPCS.members, {}, connection.budgetOf(options));
    if (page.partial) throw new KvError("permissionDenied", "the user may read only a part of these keys");
    for (const { key, current, stamp } of page.changes) {
      const { value, revision, createRevision, version, lease } = defined(current, "a change has a version");
      const kv = {
        key,
        value,
        mod_revision: BigInt(revision),
        create_revision: BigInt(createRevision),
        version: BigInt(version),
        lease: BigInt(lease),
      };
      const change = await unlessInvalid(changeOf(kv, codec), options);
      if (change === undefined) continue;
      yield Object.assign(change, {
        time: stamp === null ? undefined : new Date(stamp.timeMs),
        user: stamp?.user || undefined,
        address: stamp?.address || undefined,
      });
    }
    ({ cursor } = page);
  } while (cursor !== "");
}
