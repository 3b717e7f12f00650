import { declarePendingWork } from "../../base/process/pending-work.ts";
import { assert } from "../../base/assert.ts";
import type { ReadyBatch, LogWrite } from "../raft/batch.ts";
import type { Entry } from "../raft/entry.ts";
import type { Storage } from "../storage/storage.ts";

type DiskWriteGroup = NonNullable<ReadyBatch["diskWrites"]>;

/**
 * Writes the Raft core's batches of entries and hard state to storage, in order and one call at a time. Batches that
 * arrive while the disk is busy are merged, so that one fsync serves them all (group commit).
 */
export class Persister {
  readonly #storage: Storage;
  readonly #onPersisted: (sequence: number) => void;
  readonly #onFailure: (error: unknown) => void;
  #queuedWriteGroups: DiskWriteGroup[] = [];
  /** Resolves when the current storage write has finished. Null while no write is in progress. */
  #writeInFlight: Promise<void> | null = null;
  #hasFailed = false;
  #lastAddedSequence = 0;

  /** `onPersisted` receives the sequence number of the last batch that is durable. After `onFailure` nothing more is written. */
  constructor(
    storage: Storage,
    onPersisted: (sequence: number) => void,
    onFailure: (error: unknown) => void,
  ) {
    this.#storage = storage;
    this.#onPersisted = onPersisted;
    this.#onFailure = onFailure;
    declarePendingWork("groups of writes that wait for the disk", () => this.#queuedWriteGroups.length);
  }

  get isBusy(): boolean {
    return this.#writeInFlight !== null;
  }

  add(group: DiskWriteGroup): void {
    if (this.#hasFailed) return;
    // The core takes a durable batch as proof that all earlier ones are durable.
    assert(group.sequence === this.#lastAddedSequence + 1, "no batch of writes is skipped (rule P1)");
    this.#lastAddedSequence = group.sequence;
    if (this.#writeInFlight === null) this.#write(group);
    else this.#queuedWriteGroups.push(group);
  }

  /** Resolves when everything added so far is durable, or has failed. */
  async waitUntilIdle(): Promise<void> {
    while (this.#writeInFlight !== null) await this.#writeInFlight;
  }

  #write(group: DiskWriteGroup): void {
    this.#writeInFlight = this.#storage
      .persist(group)
      .then(() => this.#onWriteDurable(group.sequence), this.#fail);
  }

  #onWriteDurable(sequence: number): void {
    this.#onPersisted(sequence);
    const groups = this.#queuedWriteGroups;
    this.#writeInFlight = null;
    if (groups.length === 0) return;
    this.#queuedWriteGroups = [];
    this.#write(merge(groups));
  }

  readonly #fail = (error: unknown): void => {
    this.#hasFailed = true;
    this.#writeInFlight = null;
    this.#onFailure(error);
  };
}

/** Merges write groups. Only the last hard state is kept, because a later term or vote supersedes earlier ones. */
function merge(groups: readonly DiskWriteGroup[]): DiskWriteGroup {
  const sequence = groups.at(-1)?.sequence ?? 0;
  const hardState = groups.findLast((group) => group.hardState !== null)?.hardState ?? null;
  return { sequence, hardState, writes: joinAppends(groups.flatMap((group) => group.writes)) };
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
