/**
 * A lineage identifies the sequence of log entries that produced a state (rule K5). An index and a term are not enough,
 * because both can be reused after all disks have been rolled back.
 *
 * A running checksum covers all applied entries. After a rollback, the cluster restarts and begins a new term, so the
 * old and the new log diverge at the start of a term. It is therefore enough to save the checksum where each term starts.
 * These samples show whether a state descends from a given entry, even after the log has been discarded.
 *
 * A sample is saved at each entry without a command, such as the no-op that begins a term. Both logs may have the same
 * no-op, so the next entry is sampled too: its timestamp makes the checksum unique.
 *
 * Example: term 5 begins with a no-op at index 100, so 100 and 101 are sampled. All disks are rolled back to index 99,
 * and another term 5 begins at 100. The new entry 101 has a different timestamp, so the samples at 101 differ.
 */
import { crc32 } from "node:zlib";

/** The number of lineage samples to keep. Each Raft term adds about two (see above), so they cover about 256 terms. */
export const MAX_LINEAGE_SAMPLES = 512;

/** The fields of a Raft entry that the lineage checksum covers. */
export interface EntryToChecksum {
  readonly index: number;
  readonly term: number;
  readonly payload:
    | { readonly kind: "noop" }
    | { readonly kind: "configuration"; readonly configuration: readonly { readonly id: number }[] }
    | { readonly kind: "command"; readonly command: Buffer };
}

export interface LineageSample {
  readonly index: number;
  /** The running checksum after the log entry at `index`. */
  readonly checksum: number;
}

export interface Lineage {
  /** The running checksum after the last applied entry. It is 0 until the first command of cluster version 4 is applied. */
  readonly checksum: number;
  /** The lineage samples, oldest first. Empty before the first command of cluster version 4. */
  readonly samples: readonly LineageSample[];
  /**
   * A no-op or a configuration entry is always sampled. A command is sampled only if this flag is set: at the start of
   * the log, and directly after a no-op or a configuration entry.
   */
  readonly shouldSampleNextEntry: boolean;
}

export const NO_LINEAGE: Lineage = { checksum: 0, samples: [], shouldSampleNextEntry: true };

/** Returns the running checksum after an entry. It is never 0. */
export function lineageChecksumAfter(checksum: number, { index, term, payload }: EntryToChecksum): number {
  if (payload.kind === "command") return crc32(payload.command, checksum) || 1;
  const ids = payload.kind === "configuration" ? payload.configuration.map(({ id }) => id) : [];
  return crc32(`${index} ${term} ${ids.join()}`, checksum) || 1;
}

/** Returns the checksum of the last lineage sample at or before log index `index`, or 0 if there is no such sample. */
export function checksumOfSampleAtOrBefore(waypoints: readonly LineageSample[], index: number): number {
  return waypoints.findLast((each) => each.index <= index)?.checksum ?? 0;
}

/**
 * A sentinel checksum for entries from before a standby's last full copy of its source. The copy replaced all keys, so
 * the current state does not descend from those entries.
 */
export const NEVER_MATCHING_LINEAGE_CHECKSUM = 2 ** 32;

/**
 * Returns a standby's lineage samples for comparison with a backup archive. At `loadIndex`, the standby replaced all
 * its keys with a full copy of its source cluster. An archive from before that index must no longer match, so the
 * earlier samples are replaced by one with an impossible checksum.
 */
export function lineageSinceStandbyFullCopy(
  waypoints: readonly LineageSample[],
  loadIndex: number,
): readonly LineageSample[] {
  return [
    { index: 1, checksum: NEVER_MATCHING_LINEAGE_CHECKSUM },
    { index: loadIndex, checksum: checksumOfSampleAtOrBefore(waypoints, loadIndex) },
    ...waypoints.filter(({ index }) => index > loadIndex),
  ];
}

export class LineageRecorder {
  #checksum: number;
  #samples: readonly LineageSample[];
  #shouldSampleNextEntry: boolean;

  constructor({ checksum, samples, shouldSampleNextEntry }: Lineage = NO_LINEAGE) {
    [this.#checksum, this.#samples, this.#shouldSampleNextEntry] = [checksum, samples, shouldSampleNextEntry];
  }

  get current(): Lineage {
    return {
      checksum: this.#checksum,
      samples: this.#samples,
      shouldSampleNextEntry: this.#shouldSampleNextEntry,
    };
  }

  add(entry: EntryToChecksum): void {
    const isCommand = entry.payload.kind === "command";
    // The lineage starts at the first command, because unrelated clusters begin with the same no-op.
    if (!isCommand && this.#checksum === 0) return;
    this.#checksum = lineageChecksumAfter(this.#checksum, entry);
    if (isCommand && !this.#shouldSampleNextEntry) return;
    this.#shouldSampleNextEntry = !isCommand;
    const waypoint = { index: entry.index, checksum: this.#checksum };
    this.#samples = [...this.#samples, waypoint].slice(-MAX_LINEAGE_SAMPLES);
  }
}

/** Encodes a lineage as the fields of its checkpoint section. */
export function encodeLineageFields({
  checksum,
  samples,
  shouldSampleNextEntry,
}: Lineage): readonly number[] {
  return [checksum, Number(shouldSampleNextEntry), ...samples.flatMap((each) => [each.index, each.checksum])];
}

/** Decodes the output of `encodeLineageFields`. Returns null if it is malformed. */
export function decodeLineageFields([checksum = 0, isOpen, ...pairs]: readonly number[]): Lineage | null {
  const waypoints = pairs.flatMap((index, at) =>
    at % 2 === 0 ? [{ index, checksum: pairs[at + 1] ?? 0 }] : [],
  );
  const areChecksums = [checksum, ...waypoints.map((each) => each.checksum)].every(
    (each) => each > 0 && each < 2 ** 32,
  );
  return areChecksums && waypoints.length > 0
    ? { checksum, samples: waypoints, shouldSampleNextEntry: isOpen === 1 }
    : null;
}
