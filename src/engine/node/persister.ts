import type { Batch, LogWrite } from "../raft/batch.ts";
import type { Entry } from "../raft/entry.ts";
import type { HardState } from "../raft/hard-state.ts";
import type { Storage } from "../storage/storage.ts";

type Group = NonNullable<Batch["persist"]>;

/**
 * Writes the core's groups to the storage in order, with one storage call at a time. Groups that come while the disk is busy
 * go into the next call together, so that one fsync serves all of them (group commit).
 */
export class Persister {
  readonly #storage: Storage;
  readonly #onPersisted: (sequence: number) => void;
  readonly #onFailure: (error: unknown) => void;
  readonly #waiting: Group[] = [];
  #running: Promise<void> | null = null;
  #hasFailed = false;

  /**
   * `onPersisted` receives the sequence number of the last group that is durable. After `onFailure` nothing more is
   * written.
   */
  constructor(
    storage: Storage,
    onPersisted: (sequence: number) => void,
    onFailure: (error: unknown) => void,
  ) {
    this.#storage = storage;
    this.#onPersisted = onPersisted;
    this.#onFailure = onFailure;
  }

  get isBusy(): boolean {
    return this.#running !== null;
  }

  add(group: Group): void {
    if (this.#hasFailed) return;
    this.#waiting.push(group);
    this.#running ??= this.#run();
  }

  /** Resolves when everything added so far is durable, or has failed. */
  async idle(): Promise<void> {
    while (this.#running !== null) await this.#running;
  }

  async #run(): Promise<void> {
    while (this.#waiting.length > 0 && !this.#hasFailed) {
      const groups = this.#waiting.splice(0);
      await this.#storage.persist(merge(groups)).then(
        () => this.#onPersisted(groups.at(-1)?.sequence ?? 0),
        (error: unknown) => {
          this.#hasFailed = true;
          this.#onFailure(error);
        },
      );
    }
    this.#running = null;
  }
}

/** The last hard state serves all groups: a later term or vote never makes an earlier write wrong. */
function merge(groups: readonly Group[]): {
  hardState: HardState | null;
  writes: readonly LogWrite[];
} {
  const hardState = groups.findLast((group) => group.hardState !== null)?.hardState ?? null;
  return { hardState, writes: joinAppends(groups.flatMap((group) => group.writes)) };
}

/** Joins successive appends, because each one costs the storage a write. */
function joinAppends(writes: readonly LogWrite[]): readonly LogWrite[] {
  const joined: LogWrite[] = [];
  let entries: Entry[] = [];
  for (const write of writes) {
    if (write.kind !== "append") {
      joined.push(write);
    } else if (joined.at(-1)?.kind === "append") {
      for (const entry of write.entries) entries.push(entry);
    } else {
      entries = [...write.entries];
      joined.push({ kind: "append", entries });
    }
  }
  return joined;
}
