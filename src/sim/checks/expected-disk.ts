import type { LogWrite, PendingDiskWrites } from "../../engine/raft/batch.ts";
import type { LogIndex, Term } from "../../engine/raft/entry.ts";
import { INITIAL_HARD_STATE, type HardState } from "../../engine/raft/hard-state.ts";
import { termsOf } from "../../engine/raft/persistent-state.ts";
import { isLessUpToDate, LOG_ORIGIN, type LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { RecoveredStorage } from "../../engine/storage/storage.ts";
import { entryKey } from "./raft/log-matching.ts";
import { check } from "./violation.ts";

/** Which entries a disk holds. */
interface DiskContent {
  /** `entryTerms[i]` is the term of entry i + 1. Includes entries that were compacted away. */
  readonly entryTerms: readonly Term[];
  /** A durable snapshot contains the entries up to this index. */
  readonly snapshotIndex: LogIndex;
}

/** Stands for the term of an entry that only a snapshot contains. */
const UNKNOWN_TERM: Term = 0;

/**
 * Models the minimum that one server's disk must contain. The model is built from the writes that the storage layer has
 * reported as durable. It never reads the files, so the checks can catch writes that are reported as durable too early.
 */
export class ExpectedDisk {
  #entryTerms: Term[] = [];
  #snapshotIndex: LogIndex = 0;
  /**
   * The index of a snapshot that is being installed. An installation discards the whole log, so even the entries after
   * this index may already be gone.
   */
  #indexOfSnapshotBeingInstalled: LogIndex | null = null;
  /** The `entryKey` of every entry that was ever durable, including entries that were truncated later. */
  readonly #keysOfEntriesEverDurable = new Set<number>();
  #hardState: HardState;
  /** The latest hard state that `Storage` was asked to write. It may reach the disk before it is reported as durable. */
  #lastHardStateSentToStorage: HardState;
  /**
   * The contents of the disks that this server has lost. They are kept until it has caught up, because a leader may
   * still count their entries towards a quorum.
   */
  #lostDisks: readonly DiskContent[] = [];
  /** Whether the end of the log was lost since the server last started. */
  #hasLostLogTail = false;

  /**
   * Pass `hardState` for a server that joins an existing cluster. The default is the hard state of a newly bootstrapped
   * member.
   */
  constructor(hardState = INITIAL_HARD_STATE) {
    this.#hardState = hardState;
    this.#lastHardStateSentToStorage = hardState;
  }

  get hardState(): HardState {
    return this.#hardState;
  }

  /** Whether the store is installing a leader's snapshot. */
  get isInstallingSnapshot(): boolean {
    return this.#indexOfSnapshotBeingInstalled !== null;
  }

  /** The index of the last durable entry. */
  get lastIndex(): LogIndex {
    return this.#entryTerms.length;
  }

  /**
   * The term of the last durable entry. UNKNOWN_TERM (0) if the entry came in a snapshot, whose terms this model does
   * not track.
   */
  get lastTerm(): Term {
    return this.#entryTerms.at(-1) ?? 0;
  }

  /** Returns the term of a durable entry: 0 if only a snapshot contains it, undefined if it is not durable. */
  termAt(index: LogIndex): Term | undefined {
    return index === 0 ? 0 : this.#entryTerms[index - 1];
  }

  /** Returns whether the entry is durable, in the log or in a snapshot. */
  hasDurableEntry(index: LogIndex, term: Term): boolean {
    return containsEntry({ entryTerms: this.#entryTerms, snapshotIndex: this.#snapshotIndex }, index, term);
  }

  /**
   * Returns whether the entry is durable now, or was on a disk that the server has lost. A leader may count even a lost
   * entry towards a quorum. The server does not vote until it has caught up (rule P9), so it cannot help to elect a
   * leader that lacks the entry.
   */
  isOnCurrentOrLostDisk(index: LogIndex, term: Term): boolean {
    return (
      this.hasDurableEntry(index, term) || this.#lostDisks.some((lost) => containsEntry(lost, index, term))
    );
  }

  /** Unlike `hasDurableEntry`, also returns true for a durable entry that was later truncated. */
  wasEverDurable(index: LogIndex, term: Term): boolean {
    return this.hasDurableEntry(index, term) || this.#keysOfEntriesEverDurable.has(entryKey(index, term));
  }

  /** Records the start of a disk write. Entries that the write truncates no longer count as durable. */
  onPersistBegin({ hardState, writes }: PendingDiskWrites): void {
    this.#lastHardStateSentToStorage = hardState ?? this.#lastHardStateSentToStorage;
    for (const write of writes) {
      if (write.kind === "truncate") this.#truncate(write.from - 1);
      else if (write.kind === "install") this.#indexOfSnapshotBeingInstalled = write.snapshot.index;
    }
  }

  /** Records that `Storage` has reported these writes as durable. */
  onPersisted({ hardState, writes }: PendingDiskWrites): void {
    if (this.#hardState.abstainsUntil !== null && hardState?.abstainsUntil === null) this.#lostDisks = [];
    this.#hardState = hardState ?? this.#hardState;
    this.#indexOfSnapshotBeingInstalled = null;
    for (const write of writes) this.#applyLogWrite(write);
    // Mark entries as durable only after applying the whole batch. An entry that the same batch appends and then
    // truncates was never durable.
    for (const write of writes) {
      if (write.kind === "append") for (const entry of write.entries) this.#recordDurableEntry(entry);
    }
  }

  #applyLogWrite(write: LogWrite): void {
    switch (write.kind) {
      case "append":
        for (const { index, term } of write.entries) this.#entryTerms[index - 1] = term;
        return;
      case "truncate":
        this.#truncate(write.from - 1);
        return;
      case "compact":
        this.#snapshotIndex = Math.max(this.#snapshotIndex, write.snapshot.index);
        return;
      case "install":
        this.#replaceBySnapshot(write.snapshot);
        return;
    }
  }

  #truncate(lastIndex: LogIndex): void {
    this.#entryTerms.length = Math.min(this.#entryTerms.length, lastIndex);
  }

  /**
   * Records that a snapshot replaces the log. If the log has the snapshot's last entry, the terms recorded up to that
   * index stay valid. If not, the log may have diverged anywhere after the previous snapshot, so the terms from there
   * on become unknown.
   */
  #replaceBySnapshot({ index, term }: LogPosition): void {
    this.#truncate(this.termAt(index) === term ? index : Math.min(index, this.#snapshotIndex));
    this.#snapshotIndex = Math.max(this.#snapshotIndex, index);
    while (this.#entryTerms.length < index) this.#entryTerms.push(UNKNOWN_TERM);
  }

  #recordDurableEntry({ index, term }: { readonly index: LogIndex; readonly term: Term }): void {
    if (this.#entryTerms[index - 1] === term) this.#keysOfEntriesEverDurable.add(entryKey(index, term));
  }

  /**
   * Checks what a server recovered at its start, and counts all of it as durable from now on.
   *
   * If a fault has removed the log's tail, a shorter log is accepted, as long as it reaches the snapshot. The server
   * cannot always detect the loss. The rest of the log looks complete, and the end mark may be too old to cover the
   * lost entries.
   */
  onRecovered(found: RecoveredStorage, damaged: boolean): void {
    const { hardState, snapshot, log } = found;
    const { base } = log;
    const terms = termsOf(log);
    if (this.#hasLostLogTail) this.#truncate(terms.lastIndex);
    this.#hasLostLogTail = false;
    this.checkRecovery(found, damaged);
    this.#hardState = hardState;
    this.#lastHardStateSentToStorage = hardState;
    this.#indexOfSnapshotBeingInstalled = null;
    this.#replaceBySnapshot(base);
    this.#snapshotIndex = snapshot?.info.position.index ?? 0;
    for (let index = base.index + 1; index <= terms.lastIndex; index += 1) {
      const term = terms.termAt(index) ?? UNKNOWN_TERM;
      this.#entryTerms.push(term);
      this.#recordDurableEntry({ index, term });
    }
  }

  /**
   * Checks that a starting server recovers everything that was durable, with no gap between snapshot and log (rules P1,
   * S1, S2). If the files were damaged, the newest snapshot may be missing, as long as the log has the entries that the
   * snapshot covered.
   */
  checkRecovery({ hardState, snapshot, log }: RecoveredStorage, damaged: boolean): void {
    const isKnown = [this.#hardState, this.#lastHardStateSentToStorage].some((each) =>
      isSameHardState(each, hardState),
    );
    check("Recovery", isKnown, () => {
      return `term and vote were ${JSON.stringify(this.#hardState)}, recovered: ${JSON.stringify(hardState)}`;
    });
    const snapshotIndex = snapshot?.info.position.index ?? 0;
    check("Recovery", damaged || snapshotIndex >= this.#snapshotIndex, () => {
      return `snapshot ${this.#snapshotIndex} was durable, recovered: ${snapshotIndex}`;
    });
    const terms = termsOf(log);
    const { base, lastIndex } = terms;
    check("Recovery", base.index <= snapshotIndex && snapshotIndex <= lastIndex, () => {
      return `gap between snapshot ${snapshotIndex} and the log from ${base.index + 1} to ${lastIndex}`;
    });
    this.#checkEntries(snapshotIndex, (index) => terms.termAt(index) ?? undefined);
  }

  /** Checks that every durable entry after the snapshot was recovered. */
  #checkEntries(snapshotIndex: LogIndex, recoveredTermAt: (index: LogIndex) => Term | undefined): void {
    const wasInstalled =
      this.#indexOfSnapshotBeingInstalled !== null && snapshotIndex >= this.#indexOfSnapshotBeingInstalled;
    const lastIndex = wasInstalled ? 0 : this.#entryTerms.length;
    for (let index = snapshotIndex + 1; index <= lastIndex; index += 1) {
      const term = this.#entryTerms[index - 1];
      const recovered = recoveredTermAt(index);
      // This checker does not know the term of an entry that the server got only through a snapshot, so it accepts any
      // term. The entry can be in the log if that snapshot was damaged, and the server was rebuilt from an older one.
      check("Recovery", term === UNKNOWN_TERM ? recovered !== undefined : recovered === term, () => {
        return `entry ${index} of term ${term} was durable, recovered: ${recovered ?? "nothing"}`;
      });
    }
  }

  /**
   * Records that a fault has removed the log's tail, which other servers still have. The old log is remembered, because
   * a leader may still count this server's acknowledgements of the lost entries.
   */
  onLogTailLost(): void {
    this.#hasLostLogTail = true;
    this.#rememberLostDisk();
  }

  #rememberLostDisk(): void {
    this.#lostDisks = [
      ...this.#lostDisks,
      { entryTerms: [...this.#entryTerms], snapshotIndex: this.#snapshotIndex },
    ];
  }

  /** Records a rebuild of damaged files. The term may have risen, and a snapshot may have replaced a conflicting log. */
  onRebuilt(hardState: HardState, snapshot: LogPosition = LOG_ORIGIN): void {
    // Compare with the durable term, not with `#lastHardStateSentToStorage`. A rebuild is allowed to lose a term or vote whose
    // write had not finished, because it was never sent to a peer.
    if (hardState.currentTerm > this.#hardState.currentTerm) this.#lastHardStateSentToStorage = hardState;
    if (this.#abstainsUntilLogTailIsRestored(hardState)) this.#recordAbstentionAndLostTail(hardState);
    const { index, term } = snapshot;
    if ((this.termAt(index) || term) !== term) this.#indexOfSnapshotBeingInstalled = index;
  }

  /**
   * A server may truncate a damaged log tail only if it abstains from elections until it has the truncated entries back
   * (rule P17). Returns whether the given hard state guarantees that.
   */
  #abstainsUntilLogTailIsRestored({ abstainsUntil, hasLostEnd }: HardState): boolean {
    if (abstainsUntil === null) return false;
    // After a join or rejoin, a server abstains until its log has reached both the index and the term of
    // `abstainsUntil`. So it is enough if either lies beyond the end of the untruncated log.
    if (hasLostEnd !== true)
      return abstainsUntil.index > this.lastIndex || abstainsUntil.term > this.lastTerm;
    return !isLessUpToDate(abstainsUntil, { index: this.lastIndex, term: this.lastTerm });
  }

  #recordAbstentionAndLostTail({ currentTerm, abstainsUntil }: HardState): void {
    this.#hardState = { ...this.#hardState, abstainsUntil };
    if (this.#lastHardStateSentToStorage.currentTerm === currentTerm)
      this.#lastHardStateSentToStorage = { ...this.#lastHardStateSentToStorage, abstainsUntil };
    this.onLogTailLost();
  }

  /** Records that the server has lost its disk, and now has an empty log and this hard state. */
  onDiskReplaced(hardState: HardState): void {
    this.#rememberLostDisk();
    this.#hasLostLogTail = false;
    this.#entryTerms = [];
    this.#snapshotIndex = 0;
    this.#indexOfSnapshotBeingInstalled = null;
    this.#keysOfEntriesEverDurable.clear();
    this.#hardState = hardState;
    this.#lastHardStateSentToStorage = hardState;
  }
}

function containsEntry({ entryTerms, snapshotIndex }: DiskContent, index: LogIndex, term: Term): boolean {
  if (index === 0) return term === 0;
  return index <= snapshotIndex || entryTerms[index - 1] === term;
}

function isSameHardState(a: HardState, b: HardState): boolean {
  return (
    a.currentTerm === b.currentTerm &&
    a.votedFor === b.votedFor &&
    a.abstainsUntil?.index === b.abstainsUntil?.index &&
    a.abstainsUntil?.term === b.abstainsUntil?.term
  );
}
