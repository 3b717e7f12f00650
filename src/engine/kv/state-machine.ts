import { assert, AssertionError, requireDefined } from "../../base/assert.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { AuthChange } from "./auth/auth-change.ts";
import { AuthState } from "./auth/auth-state.ts";
import { applyStoreCommand, compactionRefusal, type StoreCommandOutcome } from "./commands/change.ts";
import {
  initialClusterInfo,
  withClusterInfoChange,
  type ClusterInfo,
  type ClusterInfoChange,
} from "./cluster-info.ts";
import {
  MIN_VERSION_FOR_STAMPS,
  MIN_VERSION_FOR_DECREASING_TIMESTAMPS,
  MIN_VERSION_FOR_LINEAGE,
  MIN_VERSION_FOR_CLIENT_SESSIONS,
  MIN_VERSION_FOR_TOKEN_SECRETS,
} from "./cluster-version.ts";
import type { Command, CommandRefusal, KeyValueToPut, RetryIds } from "./commands/command.ts";
import { authorOfCommand } from "./history/author.ts";
import { NO_LEASE, type Revision } from "./key-version.ts";
import {
  freezeState,
  freezeStateGivenFrozenStore,
  type FrozenState,
  type KvState,
  type UnencodedFrozenState,
} from "./state/kv-state.ts";
import { MAX_RESPONSE_BYTES_KEPT_FOR_RETRY, RETRY_WINDOW_CAPACITY_IN_WRITES } from "./log-rules.ts";
import { encodeResultIfFits } from "./txn/result-codec.ts";
import { RetryWindow } from "./retries/retry-window.ts";
import { IncrementalStateHash } from "./state/state-hash.ts";
import type { Steps } from "./steps.ts";
import { DamagedValueError } from "./damaged-values.ts";
import { FrozenStore } from "./store/frozen-store.ts";
import type { PinEvictionHandler } from "./store/pins.ts";
import { ColdValueError } from "./cold-values.ts";
import { readValueAsString } from "./store/stored-version.ts";
import { RevisionStore } from "./store/revision-store.ts";
import { DEFAULT_STORE_TUNING, type StoreTuning } from "./store/tuning.ts";
import type { OperationResult } from "./txn/transaction.ts";
import { LineageRecorder, type Lineage, type EntryToChecksum } from "./state/lineage.ts";
import { mayAddData, declarationOf } from "./commands/declarations.ts";
import type { CachedResponse, RememberedCall } from "./retries/remembered-calls.ts";
import type { StandbyUpdate } from "./standby/standby-step.ts";
import { applyStandbyCommand } from "./standby/apply-step.ts";

/** The result of a command. The client sees both "applied" and "repeated" as success. */
export type ApplyResult =
  /** The command took effect. `long` holds the result if the response is too large to cache for retries. */
  | { readonly kind: "applied"; readonly answer: CachedResponse; readonly long?: OperationResult }
  /** The command is a retry, and changed nothing. `answer` is the original response, or null if that was not cached. */
  | { readonly kind: "repeated"; readonly answer: RememberedCall["answer"] }
  /** The command was ignored, because it may be a retry of a call whose record has been evicted. */
  | { readonly kind: "expired" }
  /** The command is not valid in the store's current state. Nothing changed. */
  | { readonly kind: "refused"; readonly why: CommandRefusal };

const DUPLICATE_RESULT: ApplyResult = { kind: "repeated", answer: null };
const EXPIRED_RETRY_RESULT: ApplyResult = { kind: "expired" };

/**
 * The replicated state machine (Raft §2). It holds the keys and values, the users and roles, and the records that
 * detect retried writes. Members that have applied the same entries have the same state.
 */
export class KvStateMachine {
  /** Called on a standby before a full copy of the source cluster replaces the store. */
  onBeforeStoreReplaced: (() => void) | null = null;
  /** Called before a compaction takes effect. */
  onBeforeCompaction: ((revision: Revision, isOfClient: boolean) => void) | null = null;
  #store = new RevisionStore();
  #storeBeingCopiedFromSource: RevisionStore | null = null;
  #retryWindow: RetryWindow;
  #auth = new AuthState();
  #clusterInfo = initialClusterInfo();
  #appliedIndex = 0;
  #lineage = new LineageRecorder();
  readonly #tuning: StoreTuning;
  /** The entry after `#appliedIndex`, while it is being applied in several steps. */
  #entryInProgress: { readonly command: Command; readonly steps: Steps<StoreCommandOutcome> } | null = null;
  #damagedValueBlockingApply: DamagedValueError | null = null;
  /**
   * The user and client address to record in the current entry's stamp. Null if the entry gets no stamp, because it has
   * no timestamp or the cluster version is too low.
   */
  #currentEntryAuthor: ByteString | null = null;

  /** The capacity of the retry window must be the same on every server. Only tests change it. */
  constructor(retryWindowCapacity = RETRY_WINDOW_CAPACITY_IN_WRITES, tuning = DEFAULT_STORE_TUNING) {
    this.#tuning = tuning;
    this.#store.segments.tuning = tuning;
    this.#retryWindow = new RetryWindow(retryWindowCapacity);
  }

  /** Sets the cluster version before any entry is applied. Undefined means the first version. */
  setInitialClusterVersion(version: number | undefined): void {
    assert(this.#appliedIndex === 0, "only an entry raises the version of a state that has entries");
    this.#clusterInfo = initialClusterInfo(version);
  }

  /** The log index of the last entry that was applied or skipped; 0 before the first. */
  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  /** The number of keys. */
  get keyCount(): number {
    return this.#store.keyCount;
  }

  get revision(): Revision {
    return this.#store.revision;
  }

  /** The cluster time according to the applied entries, in Unix milliseconds. 0 until an entry carries a timestamp. */
  get clusterTimeMs(): number {
    return this.#store.stamps.clusterTimeMs;
  }

  /** The users and roles. */
  get auth(): AuthState {
    return this.#auth;
  }

  get lineage(): Lineage {
    return this.#lineage.current;
  }

  get retryWindow(): RetryWindow {
    return this.#retryWindow;
  }

  get clusterInfo(): ClusterInfo {
    return this.#clusterInfo;
  }

  /**
   * The current store, for reads and segment maintenance. The object is replaced when a snapshot is installed, or when
   * a standby loads a full copy of its source.
   */
  get store(): RevisionStore {
    return this.#store;
  }

  /**
   * The store that a standby is building from a full copy of its source. The driver must write its segments to disk, as
   * it does for `store`.
   */
  get storeBeingCopiedFromSource(): RevisionStore | null {
    return this.#storeBeingCopiedFromSource;
  }

  /**
   * Whether an entry is partly applied. Readers then see the keys as they were before the entry. Leases are not
   * isolated in this way: a key that the entry deletes or detaches may already be missing from its lease's `keys`.
   */
  get isApplying(): boolean {
    return this.#entryInProgress !== null;
  }

  /** The damaged value that must be repaired before the current log entry can be applied further. */
  get damagedValueBlockingApply(): DamagedValueError | null {
    return this.#damagedValueBlockingApply;
  }

  /** Returns a key's value, or undefined if the key does not exist. */
  get(key: ByteString): ByteString | undefined {
    const version = this.#store.get(key);
    return version === null ? undefined : readValueAsString(version, true);
  }

  /** Returns whether a command is known to repeat an earlier one, so that it would change nothing. */
  isDuplicate(command: Command): boolean {
    const isRouted =
      command.routed !== null &&
      this.#retryWindow.sessions.checkForDuplicate(command.routed, this.#supportsClientSessions) !== "new";
    return isRouted || this.#retryWindow.isDuplicateRequest(command);
  }

  /** Returns whether a call may have been applied at `sinceRevision` or later, and then evicted from the retry window. */
  mayHaveEvictedCall(routed: RetryIds, sinceRevision: number): boolean {
    return this.#retryWindow.sessions.mayHaveEvictedCall(routed, sinceRevision);
  }

  /** Applies the next entry completely, without yielding. `index` must be `appliedIndex + 1`. */
  apply(index: number, command: Command): ApplyResult {
    let result = this.beginApply(index, command);
    while (result === null) result = this.resumeApply();
    return result;
  }

  /**
   * Begins to apply the entry at `index`, which must be the next one. Returns null if the entry is unfinished: the
   * caller must then call `resumeApply`. Throws DamagedValueError if the command needs a value that cannot be repaired, after
   * which the state machine is unusable.
   */
  beginApply(index: number, command: Command): ApplyResult | null {
    this.#assertNextIndex(index);
    const { routed, timeMs = 0 } = command;
    const isStamped = timeMs > 0 && this.#clusterInfo.version >= MIN_VERSION_FOR_STAMPS;
    if (isStamped)
      this.#store.stamps.updateClusterTime(
        timeMs,
        this.#clusterInfo.version >= MIN_VERSION_FOR_DECREASING_TIMESTAMPS,
      );
    this.#currentEntryAuthor = isStamped ? authorOfCommand(command) : null;
    const { sessions } = this.#retryWindow;
    const admission =
      routed === null ? "new" : sessions.checkForDuplicate(routed, this.#supportsClientSessions);
    if (routed !== null && admission !== "new") {
      this.#appliedIndex = index;
      return admission === "expired"
        ? EXPIRED_RETRY_RESULT
        : { kind: "repeated", answer: sessions.cachedAnswerTo(routed) };
    }
    const result = this.#runUnlessDuplicate(index, command);
    return result === null ? this.resumeApply() : this.#finishEntry(command, result);
  }

  /** Continues to apply the entry that `beginApply` has left unfinished. Returns null if it is still unfinished. */
  resumeApply(): ApplyResult | null {
    const { command, steps } = requireDefined(this.#entryInProgress, "an entry was begun");
    let step = steps.next();
    // Applying reads a cold value at once, because a fetch would queue behind those of listings.
    while (step.value instanceof ColdValueError) step = steps.next();
    this.#damagedValueBlockingApply = step.value instanceof DamagedValueError ? step.value : null;
    if (step.done !== true) return null;
    const outcome = step.value;
    const result = outcome.kind === "refused" ? outcome : this.#encodeResultAndCommitToStore(outcome.result);
    if (result instanceof DamagedValueError) {
      this.#damagedValueBlockingApply = result;
      this.#entryInProgress = { command, steps: yieldThenReturn(outcome) };
      return null;
    }
    this.#entryInProgress = null;
    return this.#finishEntry(command, result);
  }

  /**
   * Skips the current entry, a transaction that is blocked because it compares a value that is damaged beyond repair.
   * This is unsafe if any other member applies the same log, because the states would diverge.
   */
  skipBlockedEntry(): void {
    assert(
      this.#damagedValueBlockingApply?.mayApplyLogWithoutRepair === true,
      "the entry waits for a value that is given up",
    );
    this.#damagedValueBlockingApply = null;
    this.#entryInProgress = null;
    this.#appliedIndex += 1;
  }

  /** Advances the applied index past an entry that carries no command. `index` must be `appliedIndex + 1`. */
  skipNonCommandEntry(index: number): void {
    this.#assertNextIndex(index);
    this.#appliedIndex = index;
  }

  /** Updates the log's running checksum (the lineage) with the entry that was just applied or skipped. */
  addToLineage(entry: EntryToChecksum): void {
    if (this.#clusterInfo.version >= MIN_VERSION_FOR_LINEAGE) this.#lineage.add(entry);
  }

  /** Returns a point-in-time view of the state for a snapshot. Must not be called while an entry is partly applied. */
  openFrozenView(): FrozenState {
    return freezeState(this.state);
  }

  /** Returns a point-in-time view of the state from which keys and history can be read. The caller must release its `store`. */
  openFrozenViewWithHistory(onEvict: PinEvictionHandler | null = null): UnencodedFrozenState {
    return freezeStateGivenFrozenStore(this.state, new FrozenStore(this.#store, "history", onEvict));
  }

  /**
   * Returns a point-in-time view of the store, which the caller must release. This may be called even while an entry is
   * partly applied.
   */
  openFrozenViewOfStore(): FrozenStore {
    return new FrozenStore(this.#store, "history");
  }

  get #supportsClientSessions(): boolean {
    return this.#clusterInfo.version >= MIN_VERSION_FOR_CLIENT_SESSIONS;
  }

  /** The number of remembered writes and sessions. A frozen view lists them all. */
  get retryEntryCount(): number {
    return this.#retryWindow.entryCount;
  }

  /** The current state, not a copy. Do not keep the result, because applying an entry can replace the objects in it. */
  get state(): KvState {
    assert(this.#entryInProgress === null, "the whole state is read between two entries");
    return {
      appliedIndex: this.#appliedIndex,
      store: this.#store,
      retryWindow: this.#retryWindow,
      auth: this.#auth,
      clusterInfo: this.#clusterInfo,
      lineage: this.lineage,
    };
  }

  /** Starts hashing a frozen view of the state. Only valid between two entries. */
  startHashing(hasKeys: boolean = true): IncrementalStateHash {
    const { store, auth, clusterInfo, retryWindow } = this.state;
    return new IncrementalStateHash(
      { store: new FrozenStore(store, "keys"), auth, clusterInfo, ...retryWindow.frozenCopy() },
      hasKeys,
    );
  }

  /** Installs the state of a snapshot, which must not be older than the current state. Takes ownership of `state`. */
  restore(state: KvState): void {
    const { appliedIndex, store, retryWindow, auth, clusterInfo } = state;
    assert(
      appliedIndex >= this.#appliedIndex,
      `state ${appliedIndex} restored over entry ${this.#appliedIndex}`,
    );
    store.segments.tuning = this.#tuning;
    store.operationCounts = this.#store.operationCounts;
    this.#damagedValueBlockingApply = null;
    this.#entryInProgress = null;
    this.#store = store;
    this.#storeBeingCopiedFromSource = null;
    this.#retryWindow = retryWindow;
    this.#auth = auth;
    this.#clusterInfo = clusterInfo;
    this.#lineage = new LineageRecorder(state.lineage);
    this.#appliedIndex = appliedIndex;
  }

  #finishEntry({ routed }: Command, result: ApplyResult): ApplyResult {
    this.#appliedIndex += 1;
    if (routed !== null && this.#supportsClientSessions)
      this.#retryWindow.sessions.evictClientSessionIfFull(routed);
    if (routed !== null)
      this.#retryWindow.sessions.remember(this.#appliedIndex, routed, answerToRemember(result));
    return result;
  }

  /** Runs a command unless it is a duplicate, or an alarm or standby mode blocks it. Returns null if it needs more steps. */
  #runUnlessDuplicate(index: number, command: Command): ApplyResult | null {
    if (this.#clusterInfo.isStandby && isClientWrite(command)) return { kind: "refused", why: "standby" };
    const isCorrupt =
      this.#clusterInfo.isBlockedByCorruptAlarm && declarationOf(command).modifiedPartOfState === "store";
    if (isCorrupt || (this.#clusterInfo.hasOutOfSpaceAlarm && mayAddData(command))) {
      // Do not record the request id, so that a retry can take effect after the alarm is cleared.
      return this.#retryWindow.isDuplicateRequest(command)
        ? DUPLICATE_RESULT
        : { kind: "refused", why: isCorrupt ? "corrupt" : "noSpace" };
    }
    return this.#retryWindow.detectDuplicateOrRememberWrite(index, command)
      ? DUPLICATE_RESULT
      : this.#runCommand(command);
  }

  #runCommand(command: Command): ApplyResult | null {
    switch (command.kind) {
      case "put":
        this.#store.writer.put(command.key, command.valueBytes ?? command.value, NO_LEASE);
        return this.#commitStoreWrites("");
      case "putMany":
        for (const [key, value] of lastValuePerKey(command.writes))
          this.#store.writer.put(key, value, NO_LEASE);
        return this.#commitStoreWrites("");
      case "baseWrites":
        for (const [key, value] of lastValuePerKey(command.writes))
          this.#store.writer.putAtRevision1IfPossible(key, value);
        return this.#commitStoreWrites("");
      case "auth":
        return this.#changeAuth(command.change);
      case "clusterInfo":
        return this.#changeClusterInfo(command.change);
      case "standby":
        this.#entryInProgress = { command, steps: this.#applyStandbyCommand(command.step) };
        return null;
      default:
        if (command.kind === "compact" && compactionRefusal(this.#store, command.revision) === null)
          this.onBeforeCompaction?.(command.revision, isClientWrite(command));
        this.#entryInProgress = {
          command,
          steps: applyStoreCommand(this.#store, command, this.#appliedIndex + 1, this.#clusterInfo.version),
        };
        return null;
    }
  }

  *#applyStandbyCommand(step: StandbyUpdate): Steps<StoreCommandOutcome> {
    const newStore = (): RevisionStore => {
      this.#storeBeingCopiedFromSource = new RevisionStore();
      this.#storeBeingCopiedFromSource.segments.tuning = this.#tuning;
      this.#storeBeingCopiedFromSource.operationCounts = this.#store.operationCounts;
      return this.#storeBeingCopiedFromSource;
    };
    const before = { store: this.#store, auth: this.#auth, standby: this.#clusterInfo.standby };
    const after = yield* applyStandbyCommand(
      {
        ...before,
        clusterVersion: this.#clusterInfo.version,
        logIndex: this.#appliedIndex + 1,
        shouldTimestampRevisions: this.#currentEntryAuthor !== null,
        createEmptyStore: newStore,
      },
      step,
    );
    this.#storeBeingCopiedFromSource = null;
    if (typeof after === "string") return { kind: "refused", why: after };
    if (after.store !== before.store) this.onBeforeStoreReplaced?.();
    this.#store = after.store;
    this.#auth = after.auth;
    this.#clusterInfo = withClusterInfoChange(this.#clusterInfo, { kind: "standby", standby: after.standby });
    return { kind: "done", result: Buffer.alloc(0) };
  }

  #changeClusterInfo(change: ClusterInfoChange): ApplyResult {
    const hadTokenSecrets = this.#clusterInfo.version >= MIN_VERSION_FOR_TOKEN_SECRETS;
    this.#clusterInfo = withClusterInfoChange(this.#clusterInfo, change);
    if (!hadTokenSecrets && this.#clusterInfo.version >= MIN_VERSION_FOR_TOKEN_SECRETS)
      this.#auth = this.#auth.withRetiredTokenKey();
    return this.#commitStoreWrites("");
  }

  #changeAuth(authChange: AuthChange): ApplyResult {
    const outcome = this.#auth.withChange(authChange);
    if (typeof outcome === "string") return { kind: "refused", why: outcome };
    this.#auth = outcome;
    return this.#commitStoreWrites("");
  }

  /**
   * Encodes the response, and commits the store's transaction.
   *
   * The response may need a value that is damaged. If a repair is still possible, this returns the error and commits
   * nothing. If the value is lost for good, the transaction is committed, and only the response fails.
   */
  #encodeResultAndCommitToStore(result: OperationResult | Buffer): ApplyResult | DamagedValueError {
    if (Buffer.isBuffer(result)) return this.#commitStoreWrites(result.toString("latin1"));
    let response: ByteString | null = null;
    try {
      response = encodeResultIfFits(result, MAX_RESPONSE_BYTES_KEPT_FOR_RETRY);
    } catch (error) {
      if (!(error instanceof DamagedValueError) || error.intactCopySearchState === "abandoned") throw error;
      if (error.isRepairStillPossible) return error;
    }
    return response === null
      ? { ...this.#commitStoreWrites(""), long: result }
      : this.#commitStoreWrites(response);
  }

  #commitStoreWrites(response: ByteString): ApplyResult & { readonly kind: "applied" } {
    this.#store.writer.commitTransaction(this.#currentEntryAuthor);
    return { kind: "applied", answer: { revision: this.#store.revision, response } };
  }

  #assertNextIndex(index: number): void {
    if (index !== this.#appliedIndex + 1 || this.#entryInProgress !== null)
      throw new AssertionError(`entry ${index} applied after entry ${this.#appliedIndex}`);
  }
}

/**
 * Returns whether a command is a client write, which a standby refuses. A compaction counts only if it has retry ids
 * (`routed`), which show that a client requested it. Automatic compactions have none.
 */
function isClientWrite(command: Command): boolean {
  if (command.kind === "compact") return command.routed !== null;
  return command.kind !== "standby" && declarationOf(command).modifiedPartOfState !== "metadata";
}

function* yieldThenReturn(outcome: StoreCommandOutcome): Steps<StoreCommandOutcome> {
  yield;
  return outcome;
}

/** Returns the response to cache for retries of the command. */
function answerToRemember(result: ApplyResult): RememberedCall["answer"] {
  if (result.kind === "refused") return result.why;
  return result.kind === "applied" && result.long === undefined ? result.answer : null;
}

/** Returns the last value written to each key. */
function lastValuePerKey(writes: readonly KeyValueToPut[]): ReadonlyMap<ByteString, ByteString> {
  return new Map(writes.map(({ key, value }) => [key, value]));
}
