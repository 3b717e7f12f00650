/**
 * Identifies the history that has led to a state (K5). An index and a term do not, once disks have been rolled back.
 *
 * A running checksum covers all applied entries. Its value is remembered at each **waypoint**: an entry without a command, such as the
 * first of a term, and the entry after it, whose time makes it unique. Restarted members begin a new term, so two histories part at a
 * waypoint. A state therefore knows whether an entry is in its past, long after the log is gone.
 */
import { crc32 } from "node:zlib";

/** About half as many terms. */
export const MAX_WAYPOINTS = 512;

/** What the checksum covers of an entry of raft/. */
export interface SummedEntry {
  readonly index: number;
  readonly term: number;
  readonly payload:
    | { readonly kind: "noop" }
    | { readonly kind: "configuration"; readonly configuration: readonly { readonly id: number }[] }
    | { readonly kind: "command"; readonly command: Buffer };
}

export interface Waypoint {
  readonly index: number;
  /** The running checksum after the entry. */
  readonly checksum: number;
}

export interface Lineage {
  /** After the last applied entry. 0: there is no waypoint yet. */
  readonly checksum: number;
  /** The oldest first. Empty before the first command of cluster version 4. */
  readonly waypoints: readonly Waypoint[];
  /** Whether the next entry is a waypoint in any case. */
  readonly isOpen: boolean;
}

export const NO_LINEAGE: Lineage = { checksum: 0, waypoints: [], isOpen: true };

/** Returns the running checksum after an entry. It is never 0. */
export function checksumAfter(checksum: number, { index, term, payload }: SummedEntry): number {
  if (payload.kind === "command") return crc32(payload.command, checksum) || 1;
  const ids = payload.kind === "configuration" ? payload.configuration.map(({ id }) => id) : [];
  return crc32(`${index} ${term} ${ids.join()}`, checksum) || 1;
}

/** Returns the checksum of the last waypoint at or before an applied entry; 0 if that is not known. */
export function waypointAt(waypoints: readonly Waypoint[], index: number): number {
  return waypoints.findLast((each) => each.index <= index)?.checksum ?? 0;
}

/** In place of a checksum: the state is from before the load of a standby, so it is not the past of the present keys (K8). */
export const BEFORE_LOAD = 2 ** 32;

/** Returns the waypoints as archives see them. Members compare their logs by the whole lineage (D5). */
export function waypointsSinceLoad(waypoints: readonly Waypoint[], loadIndex: number): readonly Waypoint[] {
  return [
    { index: 1, checksum: BEFORE_LOAD },
    { index: loadIndex, checksum: waypointAt(waypoints, loadIndex) },
    ...waypoints.filter(({ index }) => index > loadIndex),
  ];
}

export class LineageRecorder {
  #checksum: number;
  #waypoints: readonly Waypoint[];
  #isOpen: boolean;

  constructor({ checksum, waypoints, isOpen }: Lineage = NO_LINEAGE) {
    [this.#checksum, this.#waypoints, this.#isOpen] = [checksum, waypoints, isOpen];
  }

  get present(): Lineage {
    return { checksum: this.#checksum, waypoints: this.#waypoints, isOpen: this.#isOpen };
  }

  add(entry: SummedEntry): void {
    const isCommand = entry.payload.kind === "command";
    // Unrelated clusters begin with the same no-op.
    if (!isCommand && this.#checksum === 0) return;
    this.#checksum = checksumAfter(this.#checksum, entry);
    if (isCommand && !this.#isOpen) return;
    this.#isOpen = !isCommand;
    const waypoint = { index: entry.index, checksum: this.#checksum };
    this.#waypoints = [...this.#waypoints, waypoint].slice(-MAX_WAYPOINTS);
  }
}

/** Returns the section of a checkpoint. */
export function lineageFields({ checksum, waypoints, isOpen }: Lineage): readonly number[] {
  return [checksum, Number(isOpen), ...waypoints.flatMap((each) => [each.index, each.checksum])];
}

/** Returns null unless `lineageFields` can have made the numbers. */
export function lineageOf([checksum = 0, isOpen, ...pairs]: readonly number[]): Lineage | null {
  const waypoints = pairs.flatMap((index, at) =>
    at % 2 === 0 ? [{ index, checksum: pairs[at + 1] ?? 0 }] : [],
  );
  const areChecksums = [checksum, ...waypoints.map((each) => each.checksum)].every(
    (each) => each > 0 && each < 2 ** 32,
  );
  return areChecksums && waypoints.length > 0 ? { checksum, waypoints, isOpen: isOpen === 1 } : null;
}
