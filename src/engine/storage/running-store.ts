import { assert, defined, unreachable } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { LogWrite, Persist } from "../raft/batch.ts";
import type { Configuration } from "../raft/configuration.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { HardState } from "../raft/hard-state.ts";
import type { SnapshotPosition } from "../raft/snapshot-position.ts";
import type { CommitFiles } from "./commit-files.ts";
import type { FileSystem, Lock } from "./file-system.ts";
import { raisedAtAfter } from "./raised-format.ts";
import { corrupted } from "./refusal.ts";
import type { SegmentedLog } from "./segmented-log.ts";
import { preparedSnapshotName, receivedSnapshotName, snapshotName } from "./server-files.ts";
import { IncomingSnapshotFile } from "./incoming-snapshot.ts";
import { SnapshotFileWriter } from "./snapshot-writer.ts";
import type { StateFile } from "./state-file.ts";
import type { SnapshotInfo, IncomingSnapshot, SnapshotSource, SnapshotWriter, Store } from "./store.ts";

const WRITES_PER_CHECK = 16;

export interface StoreParts {
  readonly fs: FileSystem;
  /** The same files, for writes that wait while the disk is full (patient-file-system.ts). */
  readonly patientFs: FileSystem;
  readonly directory: string;
  readonly stateFile: StateFile;
  readonly log: SegmentedLog;
  readonly commitFiles: CommitFiles;
  /** The snapshot in use. */
  readonly snapshot: SnapshotInfo | null;
  readonly lock: Lock;
}

/** The store of a running server. The order of its writes is at the top of server-store.ts. */
export class RunningStore implements Store {
  readonly #parts: StoreParts;
  #snapshot: SnapshotInfo | null;
  /** The last snapshot of this server's own state that was begun. */
  #prepared: SnapshotFileWriter | null = null;
  /** The last snapshot from a leader that was begun. */
  #received: IncomingSnapshotFile | null = null;
  #isBusy = false;
  #writes = 0;

  constructor(parts: StoreParts) {
    this.#parts = parts;
    this.#snapshot = parts.snapshot;
  }

  get snapshotInfo(): SnapshotInfo | null {
    return this.#snapshot;
  }

  async persist({ hardState, writes }: Persist): Promise<void> {
    assert(!this.#isBusy, "one call at a time, and none after one that was rejected");
    this.#isBusy = true;
    if (hardState !== null) await this.#saveHardState(hardState);
    for (const write of writes) await this.#write(write);
    await this.#parts.log.sync();
    this.#requireNextFile();
    this.#isBusy = false;
  }

  saveCommitted(position: SnapshotPosition, coversServed: boolean): Promise<void> {
    return this.#parts.commitFiles.save(position, coversServed);
  }

  async prepareSnapshot(position: SnapshotPosition, configuration: Configuration): Promise<SnapshotWriter> {
    const { fs, directory, stateFile } = this.#parts;
    const { clusterId } = stateFile.current.identity;
    const path = `${directory}/${preparedSnapshotName(position.index)}`;
    const isRaised = position.index >= (stateFile.current.raisedAt ?? Infinity);
    this.#prepared = await SnapshotFileWriter.create(fs, path, {
      clusterId,
      position,
      configuration,
      isRaised,
    });
    return this.#prepared;
  }

  async receiveSnapshot(info: SnapshotInfo): Promise<IncomingSnapshot> {
    const { fs, directory, stateFile } = this.#parts;
    const { clusterId } = stateFile.current.identity;
    const path = `${directory}/${receivedSnapshotName(info.position.index)}`;
    this.#received = await IncomingSnapshotFile.create(fs, path, clusterId, info);
    return this.#received;
  }

  async openSnapshot(): Promise<SnapshotSource | null> {
    for (;;) {
      const info = this.#snapshot;
      if (info === null) return null;
      const path = `${this.#parts.directory}/${snapshotName(info.position.index)}`;
      const file = await this.#parts.fs.openRead(path);
      if (file !== null) {
        return {
          info,
          read: (offset, maxBytes) => file.read(offset, maxBytes),
          close: () => file.close(),
        };
      }
      // Unless a newer snapshot has replaced it meanwhile, it must be there.
      if (this.#snapshot === info) throw corrupted(path, null, "the file is missing");
    }
  }

  async close(): Promise<void> {
    const { log, lock } = this.#parts;
    await log.close().finally(() => lock.release());
  }

  async #saveHardState(next: HardState): Promise<void> {
    const { stateFile } = this.#parts;
    const { currentTerm, votedFor, abstainsUntil } = stateFile.current.hardState;
    assert(next.currentTerm >= currentTerm, "currentTerm never falls");
    const keepsVote = next.currentTerm > currentTerm || votedFor === null || next.votedFor === votedFor;
    assert(keepsVote, "a vote never changes within a term");
    const mayAbstain = next.abstainsUntil === null || abstainsUntil !== null;
    assert(mayAbstain, "a server that has voted does not begin to abstain");
    await stateFile.save({ hardState: next });
  }

  async #write(write: LogWrite): Promise<void> {
    switch (write.kind) {
      case "append": {
        const { log, stateFile } = this.#parts;
        const raisedAt = raisedAtAfter(stateFile.current.raisedAt, write.entries);
        if (raisedAt !== stateFile.current.raisedAt) await stateFile.save({ raisedAt });
        await log.append(write.entries);
        assert(
          log.lastTerm <= stateFile.current.hardState.currentTerm,
          "currentTerm is saved before its entries",
        );
        return;
      }
      case "truncate":
        return this.#parts.log.truncate(write.from);
      case "compact":
        return this.#compact(write.snapshot, write.through);
      case "install":
        return this.#install(write.snapshot);
      default:
        unreachable(write);
    }
  }

  async #compact(snapshot: SnapshotPosition, through: LogIndex): Promise<void> {
    const { log, stateFile } = this.#parts;
    assert(through <= snapshot.index, "the snapshot covers the entries that are removed");
    assert(snapshot.index <= log.lastIndex, "the log has the last entry that the snapshot covers");
    // Recovery refuses a log that ends before the snapshot: it must have lost its end.
    await log.sync();
    await this.#useSnapshot(this.#prepared, snapshot, (name) => stateFile.save({ snapshot: name }));
    await log.compact(through);
  }

  async #install(snapshot: SnapshotPosition): Promise<void> {
    const { log, stateFile } = this.#parts;
    const raisedAt = this.#received?.isRaised === true ? snapshot.index : undefined;
    await this.#useSnapshot(this.#received, snapshot, (name) =>
      log.replace(snapshot, (names) => stateFile.save({ snapshot: name, log: names, raisedAt })),
    );
  }

  /** Gives a finished snapshot its name, lets `save` name it in the state file, and deletes the one before it. */
  async #useSnapshot(
    finished: SnapshotFileWriter | IncomingSnapshotFile | null,
    position: SnapshotPosition,
    save: (name: string) => Promise<void>,
  ): Promise<void> {
    const { patientFs, directory } = this.#parts;
    const { path, info } = defined(finished, "a snapshot is finished before it is used");
    assert(
      info.position.index === position.index && info.position.term === position.term,
      "it is the snapshot that was finished last",
    );
    const previous = this.#snapshot;
    assert(position.index > (previous?.position.index ?? 0), "a snapshot is newer than the one before it");
    const name = snapshotName(position.index);
    await patientFs.rename(path, `${directory}/${name}`);
    await patientFs.syncDirectory(directory);
    await save(name);
    this.#snapshot = info;
    if (previous !== null)
      await patientFs.removeFile(`${directory}/${snapshotName(previous.position.index)}`);
  }

  /**
   * Throws if a file that a restart needs has been deleted or moved. The sync of the log checks the file that it appends to:
   * a write may be acknowledged in the first 5 ms after `rm -rf raft_state`, but none after that. The other files are checked
   * in turn, one with every sixteenth write, because a check takes 1.7 µs.
   */
  #requireNextFile(): void {
    this.#writes += 1;
    if (this.#writes % WRITES_PER_CHECK !== 0) return;
    const { fs, directory, stateFile } = this.#parts;
    const { snapshot, log } = stateFile.current;
    const names = snapshot === null ? log : [snapshot, ...log];
    const name = names[(this.#writes / WRITES_PER_CHECK) % (names.length + 1)];
    const path = name === undefined ? stateFile.path : `${directory}/${name}`;
    if (!fs.exists(path)) {
      throw new RaftKvError("io", `${path} was deleted or moved while the server was running`);
    }
  }
}
