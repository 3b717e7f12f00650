import { isCorruptionError, RaftKvError } from "../../base/errors.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";
import type { Entry, LogIndex } from "../../engine/raft/entry.ts";
import { readLogObject, type ReadableObjectStore } from "./archive-objects.ts";
import type { LogObject } from "./catalogue.ts";
import { lineageChecksumAfter } from "../../engine/kv/state/lineage.ts";

/** The names of the objects that have proved unusable, each with a message that says why. */
export type DamageByObjectName = Map<string, string>;

/**
 * Log objects are prefetched, up to these limits. Reading them one by one would be slow: an agent writes several a
 * second, and each read from a bucket takes tens of milliseconds. They stay compressed until their turn, because
 * their content can be a hundred times larger.
 */
const MAX_PREFETCH_OBJECTS = 32;
const MAX_PREFETCH_ENTRIES = 16_384;
const MAX_PREFETCH_BYTES = 8 * 1024 * 1024;

interface PrefetchedLog {
  readonly log: LogObject;
  readonly unpack: () => Promise<readonly Entry[]>;
}

/**
 * Yields the entries after `index`, one archive object at a time. `logs` must be sorted by their first entry.
 *
 * A damaged object is added to `damaged`, and an overlapping object is used instead. The generator ends when the next
 * entry is missing or exists only in damaged objects. Store errors other than damage propagate.
 */
export async function* archivedEntriesAfter(
  store: ReadableObjectStore,
  logs: readonly LogObject[],
  index: LogIndex,
  damaged: DamageByObjectName,
  firstChecksum: number = 0,
): AsyncGenerator<readonly Entry[]> {
  let [reached, checksum] = [index, firstChecksum];
  let chain = fewestObjectsCoveringLogAfter(logs, reached, damaged);
  let ahead: PrefetchedLog[] = [];
  const maxBytes = Math.min(MAX_PREFETCH_BYTES, memoryShares.get().queueBytes);
  const canPrefetch = (): boolean =>
    ahead.length < MAX_PREFETCH_OBJECTS &&
    ahead.reduce((sum, { log }) => sum + log.size, 0) < maxBytes &&
    (ahead.at(-1)?.log.index ?? reached) - reached < MAX_PREFETCH_ENTRIES;
  for (;;) {
    while (canPrefetch()) {
      const { value: log } = chain.next();
      if (log === undefined) break;
      ahead.push(prefetch(store, log));
    }
    const next = ahead.shift();
    if (next === undefined) return;
    let entries: readonly Entry[];
    try {
      entries = await next.unpack();
      if (!isLogObjectConsistentWithLineage(next.log, entries, reached, checksum))
        throw new RaftKvError("corruption", `${store.location}/${next.log.name} continues another history`);
    } catch (error) {
      if (!isCorruptionError(error)) throw error;
      damaged.set(next.log.name, error.message);
      [chain, ahead] = [fewestObjectsCoveringLogAfter(logs, reached, damaged), []];
      continue;
    }
    yield entries.slice(reached + 1 - next.log.firstIndex);
    [reached, checksum] = [next.log.index, next.log.trace?.runningLogChecksum ?? 0];
  }
}

function prefetch(store: ReadableObjectStore, log: LogObject): PrefetchedLog {
  const turn = Promise.withResolvers<void>();
  const entries = readLogObject(store, log, turn.promise);
  // Avoid an unhandled rejection if the prefetched object is never needed.
  entries.catch(() => {});
  return {
    log,
    unpack() {
      turn.resolve();
      return entries;
    },
  };
}

/**
 * Extends `checksum`, the running checksum at `index`, over the later entries of `log`. Returns whether the result
 * equals the checksum in the name of `log`. Also returns true if `checksum` is 0 (unknown) or the name has no checksum.
 */
export function isLogObjectConsistentWithLineage(
  log: LogObject,
  entries: readonly Entry[],
  index: LogIndex,
  checksum: number = 0,
): boolean {
  if (checksum === 0 || log.trace === undefined) return true;
  return (
    entries.slice(index + 1 - log.firstIndex).reduce(lineageChecksumAfter, checksum) ===
    log.trace.runningLogChecksum
  );
}

/** Yields the fewest objects that continue the log after `index`. */
function* fewestObjectsCoveringLogAfter(
  logs: readonly LogObject[],
  index: LogIndex,
  damaged: DamageByObjectName,
): Generator<LogObject, undefined> {
  let reached = index;
  let best: LogObject | null = null;
  for (const log of logs) {
    if (log.firstIndex > reached + 1 && best !== null) {
      yield best;
      [reached, best] = [best.index, null];
    }
    if (log.firstIndex > reached + 1) return;
    if (log.index > (best?.index ?? reached) && !damaged.has(log.name)) best = log;
  }
  if (best !== null) yield best;
}
