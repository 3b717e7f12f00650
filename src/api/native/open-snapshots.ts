import { isCorruptionError, RaftKvError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import type { SnapshotInfo, SnapshotSource } from "../../engine/storage/snapshot/snapshot-stream.ts";

/** A snapshot that is not read for this long is closed. Clients fetch its chunks without long pauses. */
const IDLE_TIMEOUT_MS = 30_000;

/** Open snapshots are limited because each keeps its file on disk, even after a newer one has replaced it. */
const MAX_OPEN_SNAPSHOTS = 4;

interface OpenSnapshot {
  readonly source: SnapshotSource;
  readonly idleTimer: Timer;
}

/** Keeps snapshots open while clients download them. */
export class OpenSnapshotCache {
  readonly #clock: Clock;
  /** The open snapshots, least recently used first. */
  readonly #snapshotsInLruOrder = new Map<string, OpenSnapshot>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Makes a snapshot available to `read`. It is closed after 30 s without a read, or when four other snapshots have
   * been used since. If the same snapshot is already open, `source` is closed at once.
   */
  add(source: SnapshotSource): void {
    const name = snapshotKey(source.info);
    const known = this.#snapshotsInLruOrder.get(name);
    if (known !== undefined) closeIgnoringErrors(source);
    this.#markRecentlyUsed(name, known?.source ?? source);
    const [oldest] = this.#snapshotsInLruOrder.keys();
    if (this.#snapshotsInLruOrder.size > MAX_OPEN_SNAPSHOTS && oldest !== undefined)
      this.#closeAndRemove(oldest);
  }

  /** Rejects with RaftKvError "failedPrecondition" if the snapshot is not open. */
  async read(info: SnapshotInfo, offset: number, maxBytes: number): Promise<Uint8Array> {
    const name = snapshotKey(info);
    const open = this.#snapshotsInLruOrder.get(name);
    if (open === undefined) {
      const what = `the snapshot at log index ${info.position.index} is no longer open: take a new one`;
      throw new RaftKvError("failedPrecondition", what);
    }
    this.#markRecentlyUsed(name, open.source);
    return open.source.read(offset, maxBytes).catch((error: unknown) => {
      // Close the unreadable snapshot, so that a new one can replace it. `add` discards a snapshot whose key is already
      // in the map.
      if (this.#snapshotsInLruOrder.get(name)?.source === open.source) this.#closeAndRemove(name);
      if (!isCorruptionError(error)) throw error;
      const advice = 'The member tries to repair the file: try again, or see "raftkv check"';
      throw new RaftKvError("corruption", error.problem, { advice });
    });
  }

  #markRecentlyUsed(name: string, source: SnapshotSource): void {
    this.#snapshotsInLruOrder.get(name)?.idleTimer.cancel();
    this.#snapshotsInLruOrder.delete(name);
    this.#snapshotsInLruOrder.set(name, {
      source,
      idleTimer: this.#clock.setTimer(IDLE_TIMEOUT_MS, () => this.#closeAndRemove(name)),
    });
  }

  #closeAndRemove(name: string): void {
    const open = this.#snapshotsInLruOrder.get(name);
    if (open === undefined) return;
    this.#snapshotsInLruOrder.delete(name);
    open.idleTimer.cancel();
    closeIgnoringErrors(open.source);
  }
}

/** Closes a snapshot once its pending reads have finished. Errors are ignored, because the file was only read. */
function closeIgnoringErrors(source: SnapshotSource): void {
  source.close().catch(() => {});
}

function snapshotKey({ position, totalBytes, checksum }: SnapshotInfo): string {
  return [position.index, position.term, totalBytes, checksum].join("/");
}
