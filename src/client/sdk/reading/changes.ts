/** Implements `watch` and `history`, which yield changes with decoded values. */
import { requireDefined } from "../../../base/assert.ts";
import {
  parseIntegerArgument,
  parseRangeArgument,
  rejectUnknownOptions,
  requireTypeIfDefined,
} from "../arguments.ts";
import type { FailoverConnection } from "../../core/connection.ts";
import { abortableGenerator } from "../abortable-generator.ts";
import { KvError } from "../../core/errors.ts";
import { RPCS } from "../../core/rpcs.ts";
import type {
  Change,
  ChangesOptions,
  InvalidOptions,
  Keys,
  PastChange,
  WatchEvent,
  WatchOptions,
} from "../types.ts";
import { decodeKeyChange, decodeKeyValue, skipIfInvalidValue, type Codec } from "../values.ts";
import { ResumingWatch, type RawWatchEvent } from "../watch.ts";

export function watch<Value>(
  connection: FailoverConnection,
  options: Keys & WatchOptions,
  codec: Codec<Value, never>,
  closing: AbortSignal,
): AsyncGenerator<WatchEvent<Value>> {
  rejectUnknownOptions(options, "key", "prefix", "fromRevision", "previous", "onInvalid");
  requireTypeIfDefined(options.previous, "boolean", "previous");
  requireTypeIfDefined(options.onInvalid, "function", "onInvalid");
  const range = parseRangeArgument(options, codec.keyPrefix);
  return abortableGenerator(
    options.signal,
    (signal) =>
      decodeWatchEvents(new ResumingWatch(connection, range, { ...options, signal }), options, codec),
    closing,
  );
}

async function* decodeWatchEvents<Value>(
  source: ResumingWatch,
  options: WatchOptions,
  codec: Codec<Value, never>,
): AsyncGenerator<WatchEvent<Value>> {
  const decode = (event: RawWatchEvent): Promise<Change<Value>> =>
    options.previous === true ? decodeWithPreviousValue(event, codec) : decodeKeyChange(event.kv, codec);
  for await (const { events } of source.eventsByRevision()) {
    // Decode all events of the revision before yielding any. Events with invalid values may be skipped, so
    // `isLastOfRevision` is known only at the end.
    const changes: Change<Value>[] = [];
    let failure: { readonly error: unknown } | undefined;
    try {
      for (const event of events) {
        const change = await skipIfInvalidValue(decode(event), options);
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

async function decodeWithPreviousValue<Value>(
  { kv, prev_kv: old }: RawWatchEvent,
  codec: Codec<Value, never>,
): Promise<Change<Value>> {
  const revision = Number(kv.mod_revision);
  // The server omits the previous value if it has been compacted. Throw, because the update would otherwise look like
  // the creation of a key.
  if (!old && kv.version !== 1n)
    throw new KvError("compacted", `the values before revision ${revision} are gone`, { revision });
  // An invalid previous value is ignored, so that the event which corrects it is still delivered.
  const previous = old ? await decodeKeyValue(old, codec).catch(() => undefined) : undefined;
  return Object.assign(await decodeKeyChange(kv, codec), { previous });
}

export function history<Value>(
  connection: FailoverConnection,
  options: Keys & ChangesOptions & InvalidOptions,
  codec: Codec<Value, never>,
): AsyncGenerator<PastChange<Value>> {
  rejectUnknownOptions(options, "key", "prefix", "fromRevision", "onInvalid");
  requireTypeIfDefined(options.onInvalid, "function", "onInvalid");
  return abortableGenerator(options.signal, (signal) =>
    pastChanges(connection, { ...options, signal }, codec),
  );
}

/**
 * Yields the past changes of the keys, page by page. The timeout restarts for each page, so that a slow consumer does
 * not run out of time.
 */
async function* pastChanges<Value>(
  connection: FailoverConnection,
  options: Keys & ChangesOptions & InvalidOptions,
  codec: Codec<Value, never>,
): AsyncGenerator<PastChange<Value>> {
  const { key: start, range_end: rangeEnd } = parseRangeArgument(options, codec.keyPrefix);
  const request = {
    key: start,
    rangeEnd,
    firstRevision: parseIntegerArgument(options.fromRevision, "fromRevision"),
    withValues: true,
  };

  let cursor = "";
  do {
    const page = await connection.read(
      RPCS.changes,
      { ...request, cursor },
      connection.newTimeBudget(options),
    );
    // The connection detects a replaced cluster by the cluster id in each response, but a history page carries no id.
    // This extra call exists only to trigger that check.
    await connection.read(RPCS.members, {}, connection.newTimeBudget(options));
    if (page.partial) throw new KvError("permissionDenied", "the user may read only a part of these keys");
    for (const { key, current, stamp } of page.changes) {
      const { value, revision, createRevision, version, lease } = requireDefined(
        current,
        "a change has a version",
      );
      const kv = {
        key,
        value,
        mod_revision: BigInt(revision),
        create_revision: BigInt(createRevision),
        version: BigInt(version),
        lease: BigInt(lease),
      };
      const change = await skipIfInvalidValue(decodeKeyChange(kv, codec), options);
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
