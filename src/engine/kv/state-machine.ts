import { assert } from "../../base/assert.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { MAX_RESULT_BYTES } from "./admission.ts";
import type { AuthChange } from "./auth/auth-change.ts";
import { AuthState } from "./auth/auth-state.ts";
import { change } from "./change.ts";
import { ClusterInfo } from "./cluster-info.ts";
import { changesStore, needsSpace, type Command, type CommandRefusal, type Write } from "./command.ts";
import { NO_LEASE, type Revision } from "./key-version.ts";
import { encodeSections, type KvState } from "./kv-state.ts";
import { MAX_ANSWER_BYTES, RETRY_WINDOW_CAPACITY } from "./log-rules.ts";
import { readInSteps, readRange, revisionRefusal } from "./range-read.ts";
import { RetryWindow } from "./retry-window.ts";
import { RevisionStore } from "./revision-store.ts";
import type { Answer, RememberedCall } from "./sessions.ts";
import { StateHash } from "./state-hash.ts";
import { runTransaction, type TransactionOutcome } from "./transaction-run.ts";
import type { RangeOperation, RangeResult, Transaction } from "./transaction.ts";

/** The result of a command. For the client, the first two are success. */
export type CommandResult =
  /** The command took effect. */
  | { readonly kind: "applied"; readonly answer: Answer }
  /** The command repeats an earlier one, and changed nothing. `answer`: what the first one got; null: it is not known. */
  | { readonly kind: "repeated"; readonly answer: RememberedCall["answer"] }
  /** The command may have taken effect before; this is no longer known. Nothing changed. */
  | { readonly kind: "expired" }
  /** The command does not fit the state of the store. Nothing changed. */
  | { readonly kind: "refused"; readonly why: CommandRefusal };

const REPEATED: CommandResult = { kind: "repeated", answer: null };
const EXPIRED: CommandResult = { kind: "expired" };

/** The state at one moment, to be written to a snapshot while the state machine continues. */
export interface FrozenState {
  /** The log index of the last entry that the state contains. */
  readonly appliedIndex: number;
  /** The number of keys. */
  readonly size: number;
  /** Returns the sections described in kv-state.ts, each encoded when it is read. Not after `release`. */
  sections(): Iterable<string>;
  /** Frees the memory that keeps the state readable. Can be called twice. */
  release(): void;
}

/**
 * The replicated state machine (Raft §2): the keys and values, the users and roles, and the writes that are remembered to
 * recognise retries.
 * It depends on the log alone, so servers that have applied the same entries have the same state.
 */
export class KvStateMachine {
  #store = new RevisionStore();
  #retries: RetryWindow;
  #auth = new AuthState();
  #clusterInfo = new ClusterInfo();
  #appliedIndex = 0;

  /** The capacity of the retry window must be the same on every server. Only tests change it. */
  constructor(retryWindowCapacity = RETRY_WINDOW_CAPACITY) {
    this.#retries = new RetryWindow(retryWindowCapacity);
  }

  /** The log index of the last entry that was applied or skipped; 0 before the first. */
  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  /** The number of keys. */
  get size(): number {
    return this.#store.size;
  }

  get revision(): Revision {
    return this.#store.revision;
  }

  /** The users and roles. */
  get auth(): AuthState {
    return this.#auth;
  }

  get clusterInfo(): ClusterInfo {
    return this.#clusterInfo;
  }

  /** For reading only. */
  get store(): Pick<
    RevisionStore,
    | "revision"
    | "compactedRevision"
    | "history"
    | "get"
    | "at"
    | "keys"
    | "hold"
    | "scan"
    | "changesOf"
    | "byteLength"
  > & {
    readonly leases: Pick<RevisionStore["leases"], "get" | "all" | "size">;
  } {
    return this.#store;
  }

  /** Returns undefined for a missing key, which is different from the value "" (C4). */
  get(key: ByteString): ByteString | undefined {
    return this.#store.get(key)?.value;
  }

  /** Returns why the range cannot be read, or its content. */
  range(operation: RangeOperation): RangeResult | "compacted" | "futureRevision" {
    return revisionRefusal(this.#store, operation.revision) ?? readRange(this.#store, operation);
  }

  /** As `range`, for ranges of many keys: see `readInSteps`. */
  rangeInSteps(
    operation: RangeOperation,
  ): "compacted" | "futureRevision" | Generator<number, RangeResult, void> {
    return revisionRefusal(this.#store, operation.revision) ?? readInSteps(this.#store, operation);
  }

  /** Runs a transaction that has only ranges. */
  read(transaction: Transaction): TransactionOutcome {
    return runTransaction(this.#store, transaction, MAX_RESULT_BYTES);
  }

  /** Applies the entry at `index`, which must be the next one. */
  apply(index: number, command: Command): CommandResult {
    this.#advance(index);
    const { routed } = command;
    const { sessions } = this.#retries;
    if (routed !== null) {
      const admission = sessions.admission(routed);
      if (admission === "expired") return EXPIRED;
      if (admission === "repeated") return { kind: "repeated", answer: sessions.answerTo(routed) };
    }
    const result = this.#runOnce(index, command);
    if (routed !== null) sessions.remember(index, routed, rememberedAnswer(result));
    return result;
  }

  /** Skips the entry at `index`, which has no command and must be the next one. */
  skip(index: number): void {
    this.#advance(index);
  }

  /**
   * Keeps the present state readable. This takes a millisecond or two, however many keys there are. Until the state is
   * released, compaction frees no memory.
   */
  freeze(): FrozenState {
    const frozen = this.#store.freeze();
    const retryCapacity = this.#retries.capacity;
    const retries = this.#retries.freeze();
    const auth = this.#auth;
    const clusterInfo = this.#clusterInfo;
    let released = false;
    return {
      appliedIndex: this.#appliedIndex,
      size: frozen.size,
      sections: () => {
        assert(!released, "a frozen state is read before it is released");
        return encodeSections({ retryCapacity, store: frozen, auth, clusterInfo, ...retries });
      },
      release: () => {
        frozen.release();
        released = true;
      },
    };
  }

  /** Begins to hash the present state. This takes as long as `freeze`. */
  hash(): StateHash {
    return new StateHash({ store: this.#store.freeze(), auth: this.#auth, ...this.#retries.freeze() });
  }

  /** Replaces the state by that of a snapshot, which must not be older (S3). The caller must not use `state` again. */
  restore(state: KvState): void {
    const { appliedIndex, store, retries, auth, clusterInfo } = state;
    assert(
      appliedIndex >= this.#appliedIndex,
      `state ${appliedIndex} restored over entry ${this.#appliedIndex}`,
    );
    this.#store = store;
    this.#retries = retries;
    this.#auth = auth;
    this.#clusterInfo = clusterInfo;
    this.#appliedIndex = appliedIndex;
  }

  /** Returns a digest of the whole state, for tests and the simulator: see RunningDigest. */
  digest(): string {
    const { revision, compactedRevision } = this.#store;
    const parts = [
      this.#store.digest(),
      this.#store.leases.digest(),
      ...this.#retries.digests(),
      this.#auth.digest(),
      this.#clusterInfo.digest(),
    ];
    const numbers = [this.#appliedIndex, revision, compactedRevision];
    return [...numbers, ...parts.map((part) => part.toString(16).padStart(16, "0"))].join("-");
  }

  #runOnce(index: number, command: Command): CommandResult {
    const isCorrupt = this.#clusterInfo.isCorrupt && changesStore(command);
    if (isCorrupt || (this.#clusterInfo.isOutOfSpace && needsSpace(command))) {
      // A refused request is not remembered: its retry must take effect when the alarm has ended.
      return this.#retries.hasRequest(command)
        ? REPEATED
        : { kind: "refused", why: isCorrupt ? "corrupt" : "noSpace" };
    }
    return this.#retries.repeatsRequest(index, command) ? REPEATED : this.#run(command);
  }

  #run(command: Command): CommandResult {
    switch (command.kind) {
      case "put":
        this.#store.put(command.key, command.value, NO_LEASE);
        return this.#applied("");
      case "putMany":
        for (const [key, value] of lastWrites(command.writes)) this.#store.put(key, value, NO_LEASE);
        return this.#applied("");
      case "baseWrites":
        for (const [key, value] of lastWrites(command.writes)) this.#store.putBase(key, value);
        return this.#applied("");
      case "auth":
        return this.#changeAuth(command.change);
      case "clusterInfo":
        this.#clusterInfo = this.#clusterInfo.after(command.change);
        return this.#applied("");
      default: {
        const outcome = change(this.#store, command, this.#appliedIndex);
        return outcome.kind === "refused" ? outcome : this.#applied(outcome.response.toString("latin1"));
      }
    }
  }

  #changeAuth(authChange: AuthChange): CommandResult {
    const outcome = this.#auth.after(authChange);
    if (typeof outcome === "string") return { kind: "refused", why: outcome };
    this.#auth = outcome;
    return this.#applied("");
  }

  #applied(response: ByteString): CommandResult {
    this.#store.commit();
    return { kind: "applied", answer: { revision: this.#store.revision, response } };
  }

  #advance(index: number): void {
    assert(
      index === this.#appliedIndex + 1,
      () => `entry ${index} applied after entry ${this.#appliedIndex}`,
    );
    this.#appliedIndex = index;
  }
}

/** Returns what a repetition of the command is told. */
function rememberedAnswer(result: CommandResult): RememberedCall["answer"] {
  if (result.kind === "refused") return result.why;
  const answer = result.kind === "applied" ? result.answer : null;
  return answer !== null && answer.response.length <= MAX_ANSWER_BYTES ? answer : null;
}

/** Of several writes to a key, only the last one takes effect. */
function lastWrites(writes: readonly Write[]): ReadonlyMap<ByteString, ByteString> {
  return new Map(writes.map(({ key, value }) => [key, value]));
}
