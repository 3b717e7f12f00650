/**
 * Tracks what a member must recover from one volume: the term, vote and entries that its storage has reported as
 * durable. Each start is checked against this state (rules P9, P14, P17), so a loss is detected even if replication
 * would hide it.
 *
 * Example: entries up to 40 were durable, and a fault cuts the log after 37. The member must restore 38 to 40 before it
 * starts, or else refuse to vote for any candidate that may lack them.
 *
 * When a volume is copied, this expected state is copied with it. A member that has rejoined need not recover
 * anything, but must abstain until it has caught up.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { LogWrite, PendingDiskWrites } from "../../engine/raft/batch.ts";
import { INITIAL_HARD_STATE, type HardState } from "../../engine/raft/hard-state.ts";
import { termsOf } from "../../engine/raft/persistent-state.ts";
import { isLessUpToDate, LOG_ORIGIN, type LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";
import { readSyncedEnd } from "../../engine/storage/recovery/log-recovery.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import type { RecoveredStorage, Storage } from "../../engine/storage/storage.ts";
import { check } from "../checks/violation.ts";

export class ExpectedDurableState {
  /** Whether a fault has damaged the log since the cluster last recovered. */
  isLogDamaged = false;
  /** Whether a fault has damaged the `synced-end` file, which records the last synced entry, since the cluster last recovered. */
  isSyncedEndFileDamaged = false;
  /** Whether the power was cut since the last start. The `synced-end` file may then miss the latest synced entries. */
  hasLostPower = false;
  #identity: ServerIdentity | null = null;
  #hardState: HardState = INITIAL_HARD_STATE;
  /** The positions that the member must recover: the snapshot's last entry, and each durable entry after it. */
  #durablePositions: readonly LogPosition[] = [];
  /** The positions that compactions have removed from that list since the last start. The log files may still hold them. */
  #compactedPositions: readonly LogPosition[] = [];

  copy(): ExpectedDurableState {
    const copy: ExpectedDurableState = Object.assign(new ExpectedDurableState(), this);
    copy.#identity = this.#identity;
    copy.#hardState = this.#hardState;
    copy.#durablePositions = this.#durablePositions;
    copy.#compactedPositions = this.#compactedPositions;
    return copy;
  }

  /**
   * Stops requiring the member to recover the entries that it has persisted so far. Faults may have removed them
   * undetectably.
   */
  tolerateLogLoss(): void {
    this.#durablePositions = [];
  }

  /** Checks the state that a starting member has recovered, and tracks what the member persists from now on. Throws Violation. */
  checkRecoveryAndTrackWrites(host: string, recovered: RecoveredStorage, storage: Storage): void {
    const { identity, hardState, log } = recovered;
    const { incarnation = 0 } = identity;
    const end = lastLogPosition(recovered);
    check(
      "No vote before catching up",
      Math.max(end.index, hardState.abstainsUntil?.index ?? 0) >= incarnation,
      () =>
        `${host} has incarnation ${incarnation}, but may vote with a log that ends at ${describePosition(end)}`,
    );
    if (
      this.#identity?.clusterId === identity.clusterId &&
      this.#identity.serverId === identity.serverId &&
      (this.#identity.incarnation ?? 0) === incarnation
    ) {
      this.#checkHardState(host, recovered);
      if (!this.isLogDamaged || !this.isSyncedEndFileDamaged) this.#checkLog(host, recovered);
    }
    this.hasLostPower = false;
    this.#identity = identity;
    this.#hardState = hardState;
    const terms = termsOf(log);
    const indexes = Array.from({ length: end.index + 1 - log.base.index }, (_, at) => log.base.index + at);
    this.#durablePositions = indexes.map((index) => ({ index, term: terms.termAt(index) ?? 0 }));
    this.#compactedPositions = [];
    const persist = storage.persist.bind(storage);
    storage.persist = (changes) => this.#trackPersist(changes, persist);
  }

  /**
   * Checks that the log position recorded in the `synced-end` file is at or after the last durable entry. The check
   * applies only if `readSyncedEnd` claims that the file covers all acknowledged entries. Rejects with Violation.
   */
  async checkSyncedEndFile(host: string, fs: FileSystem, stateDirectory: string): Promise<void> {
    const [identity, end] = [this.#identity, this.#durablePositions.at(-1)];
    if (identity === null || end === undefined || this.isSyncedEndFileDamaged) return;
    const { directory } = serverPaths(stateDirectory, identity.serverId);
    const mark = await readSyncedEnd(fs, directory, { identity }).catch(nullIfRaftKvError);
    if (mark?.coversAllAckedEntries !== true) return;
    check("Nothing is forgotten", !isLessUpToDate(mark, end), () => {
      return `${host} takes ${describePosition(mark)} for the exact end of its log, but has acknowledged ${describePosition(end)}`;
    });
  }

  /**
   * Runs a storage write, and updates the list of entries that must survive a restart. An appended entry joins the list
   * after the write completes. A removed entry leaves the list before the write begins.
   */
  async #trackPersist(changes: PendingDiskWrites, persist: Storage["persist"]): Promise<void> {
    const log = changes.writes.reduce(positionsAfterLogWrite, this.#durablePositions);
    if (changes.writes.some(({ kind }) => kind !== "append")) {
      const kept = new Set(log);
      const compacted = this.#durablePositions.filter(({ index }) => index < (log[0]?.index ?? 0));
      if (changes.writes.some(({ kind }) => kind === "compact"))
        this.#compactedPositions = [...this.#compactedPositions, ...compacted];
      this.#durablePositions = this.#durablePositions.filter((position) => kept.has(position));
    }
    await persist(changes);
    this.#durablePositions = log;
    this.#hardState = changes.hardState ?? this.#hardState;
  }

  #checkHardState(host: string, recovered: RecoveredStorage): void {
    const { currentTerm, votedFor, abstainsUntil } = this.#hardState;
    const found = recovered.hardState;
    const hasVote = found.currentTerm === currentTerm && (votedFor === null || found.votedFor === votedFor);
    const hasAbstention =
      abstainsUntil === null ||
      found.abstainsUntil !== null ||
      !isLessUpToDate(lastLogPosition(recovered), abstainsUntil);
    check("Nothing is forgotten", (found.currentTerm > currentTerm || hasVote) && hasAbstention, () => {
      return `${host} starts with ${JSON.stringify(found)}, but has saved ${JSON.stringify(this.#hardState)}`;
    });
  }

  #checkLog(host: string, { hardState, snapshot, log }: RecoveredStorage): void {
    const covered = snapshot?.info.position ?? LOG_ORIGIN;
    // Skip the check if the recovered snapshot conflicts with the expected log. A snapshot covers only committed
    // entries, so the conflicting entries were uncommitted and may be dropped, or else a majority was rolled back.
    const known = [...this.#compactedPositions, ...this.#durablePositions];
    if (known.some(({ index, term }) => index === covered.index && term !== covered.term)) return;
    const terms = termsOf(log);
    const lost = this.#durablePositions.findLast(
      ({ index, term }) => index > covered.index && terms.termAt(index) !== term,
    );
    if (lost === undefined) return;
    check("Nothing is forgotten", abstainsUntilEntry(hardState, lost), () => {
      return `${host} has acknowledged ${describePosition(lost)}, but starts without it and with ${JSON.stringify(hardState)}`;
    });
  }
}

function positionsAfterLogWrite(log: readonly LogPosition[], write: LogWrite): readonly LogPosition[] {
  switch (write.kind) {
    case "append":
      return [...log, ...write.entries];
    case "truncate":
      return log.filter(({ index }) => index < write.from);
    case "compact":
      return log.filter(({ index }) => index >= write.snapshot.index);
    case "install":
      return [write.snapshot];
  }
}

/** Returns whether the hard state keeps the member from voting for any candidate that may lack `entry`. */
function abstainsUntilEntry({ abstainsUntil, hasLostEnd }: HardState, entry: LogPosition): boolean {
  if (abstainsUntil === null) return false;
  return hasLostEnd === true ? !isLessUpToDate(abstainsUntil, entry) : abstainsUntil.index >= entry.index;
}

function lastLogPosition({ log }: RecoveredStorage): LogPosition {
  return log.entries.at(-1) ?? log.base;
}

function describePosition({ index, term }: LogPosition): string {
  return `entry ${index} of term ${term}`;
}
