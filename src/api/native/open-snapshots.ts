import { RaftKvError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import type { SnapshotInfo, SnapshotSource } from "../../engine/storage/snapshot/snapshot-stream.ts";

/** A snapshot that is not read for this long is closed. Clients fetch its chunks without long pauses. */
const IDLE_TIMEOUT_MS = 30_000;

/** Open snapshots are limited because each keeps its file on disk, even after a newer one has replaced it. */
const MAX_OPEN = 4;

interface OpenSnapshot {
  readonly source: SnapshotSource;
  readonly idle: Timer;
}

/** Keeps snapshots open while clients download them. */
export class OpenSnapshots {
  readonly #clock: Clock;
  /** The open snapshots, least recently used first. */
  readonly #byName = new Map<string, OpenSnapshot>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Makes a snapshot available to `read`. It is closed after 30 s without a read, or when four other snapshots have
   * been used since. If the same snapshot is already open, `source` is closed at once.
   */
  add(source: SnapshotSource): void {
    const name = nameOf(source.info);
    const known = this.#byName.get(name);
    if (known !== undefined) close(source);
    this.#markRecentlyUsed(name, known?.source ?? source);
    const [oldest] = this.#byName.keys();
    if (this.#byName.size > MAX_OPEN && oldest !== undefined) this.#drop(oldest);
  }

  /** Rejects with RaftKvError "failedPrecondition" if the snapshot is not open. */
  async read(info: SnapshotInfo, offset: number, maxBytes: number): Promise<Uint8Array> {
    const name = nameOf(info);
    const open = this.#byName.get(name);
    if (open === undefined) {
      const what = `the snapshot at log index ${info.position.index} is no longer open: call TakeSnapshot again`;
      throw new RaftKvError("failedPrecondition", what);
    }
    this.#markRecentlyUsed(name, open.source);
    return open.source.read(offset, maxBytes).catch((error: unknown) => {
      // Drop the unreadable snapshot, because the checkpoint that replaces it can have the same name.
      if (this.#byName.get(name)?.source === open.source) this.#drop(name);
      throw error;
    });
  }

  #markRecentlyUsed(name: string, source: SnapshotSource): void {
    this.#byName.get(name)?.idle.cancel();
    this.#byName.delete(name);
    this.#byName.set(name, { source, idle: this.#clock.setTimer(IDLE_TIMEOUT_MS, () => this.#drop(name)) });
  }

  #drop(name: string): void {
    const open = this.#byName.get(name);
    if (open === undefined) return;
    this.#byName.delete(name);
    open.idle.cancel();
    close(open.source);
  }
}

/** Closes after pending reads. An error does not matter, because the file was only read. */
function close(source: SnapshotSource): void {
  source.close().catch(() => {});
}

function nameOf({ position, totalBytes, checksum }: SnapshotInfo): string {
  return [position.index, position.term, totalBytes, checksum].join("/");
}
