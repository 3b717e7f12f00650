/**
 * A reference model that applies the committed log by etcd's rules. Everything that servers store or answer is compared
 * with it. If the model shared code with the engine, a bug in that code would affect both alike and go unnoticed. This
 * folder therefore imports only types from the engine.
 */
import type { ByteString } from "../../base/byte-string.ts";
import type { Command, KeyValueToPut } from "../../engine/kv/commands/command.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";
import type { KvOperation } from "../../engine/kv/txn/transaction.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import {
  COMPACTED_MESSAGE,
  EMPTY_RESPONSE,
  evaluate,
  FUTURE_REVISION_MESSAGE,
  LEASE_NOT_FOUND,
  flattenTxnOperations,
  type ModelOutcome,
  type ModelState,
} from "./evaluation.ts";
import { KeyspaceHistory } from "./key-history.ts";
import { applyModelAuthChange, type ModelAuthState } from "./users.ts";
import type { UsageLimit, LimitSubject } from "../../engine/kv/limits.ts";

/** The value of NOSPACE in etcd's AlarmType enum. */
export const NOSPACE_ALARM = 1;

export interface ModelLease {
  readonly ttlSeconds: number;
  readonly grantIndex: LogIndex;
  /** The remaining TTL that a leader has checkpointed; null if none has. */
  checkpointedTtlSeconds: number | null;
}

/** The model's revisions, users and limits after a log entry. */
export interface ModelSnapshot {
  readonly index: LogIndex;
  readonly revision: Revision;
  readonly compactedRevision: Revision;
  readonly clusterVersion: number;
  readonly authState: ModelAuthState;
  readonly limits: readonly UsageLimit[];
}

/** Pairs the keys of each state with its own and all later users. A member that lags fetches those from its peers (rule B12). */
export function withLaterUsers(points: readonly ModelSnapshot[]): readonly ModelSnapshot[] {
  return points.flatMap((point, at) =>
    Array.from(new Set(points.slice(at).map(({ authState }) => authState)), (authState) => ({
      ...point,
      authState,
    })),
  );
}

const INITIAL_STATE: ModelSnapshot = {
  index: 0,
  revision: 1,
  compactedRevision: 0,
  clusterVersion: 1,
  authState: {
    isEnabled: false,
    tokenEpoch: 0,
    rolesByUser: new Map(),
    passwords: new Map(),
    permissionsByRole: new Map(),
    revocations: new Map(),
  },
  limits: [],
};

export interface AppliedCommandWithState extends ModelSnapshot {
  readonly command: Command;
  readonly outcome: ModelOutcome;
}

export class StoreModel implements ModelState {
  readonly history = new KeyspaceHistory();
  readonly leases = new Map<LeaseId, ModelLease>();
  /** The members that have the alarm NOSPACE. */
  readonly noSpaceAlarmMembers = new Set<string>();
  /** Every state that the users and roles have had, oldest first. */
  readonly authStateHistory: ModelAuthState[] = [INITIAL_STATE.authState];
  /** The commands applied so far. Retries that were recognised as duplicates are not listed. */
  readonly appliedEntries: AppliedCommandWithState[] = [];
  readonly #putCountByValue = new Map<ByteString, number>();
  #compactedRevision: Revision = 0;
  #clusterVersion: number;
  #limits: readonly UsageLimit[] = [];

  constructor(clusterVersion: number = 1) {
    this.#clusterVersion = clusterVersion;
  }

  get revision(): Revision {
    return this.history.revision;
  }

  get compactedRevision(): Revision {
    return this.#compactedRevision;
  }

  get clusterVersion(): number {
    return this.#clusterVersion;
  }

  get currentState(): ModelSnapshot {
    return this.appliedEntries.at(-1) ?? INITIAL_STATE;
  }

  /** Returns the model's state after the entry `index`, and after each later entry. */
  statesFrom(index: LogIndex): readonly [ModelSnapshot, ...AppliedCommandWithState[]] {
    const at = this.appliedEntries.findLastIndex((entry) => entry.index <= index);
    return [this.appliedEntries[at] ?? INITIAL_STATE, ...this.appliedEntries.slice(at + 1)];
  }

  /** Returns how many puts have written this value. */
  countPutsOfValue(value: ByteString): number {
    return this.#putCountByValue.get(value) ?? 0;
  }

  /** Applies the command of a log entry. The caller must leave out deduplicated retries. */
  apply(index: LogIndex, command: Command): ModelOutcome {
    const outcome =
      this.noSpaceAlarmMembers.size > 0 && addsData(command)
        ? "mvcc: database space exceeded"
        : this.#executeCommand(index, command);
    if (typeof outcome !== "string") this.history.appendRevision(outcome.changes);
    const { revision, compactedRevision, clusterVersion } = this;
    const users = this.authStateHistory.at(-1) as ModelAuthState;
    this.appliedEntries.push({
      command,
      outcome,
      index,
      revision,
      compactedRevision,
      clusterVersion,
      authState: users,
      limits: this.#limits,
    });
    if (typeof outcome === "string") return outcome;
    const operation = command.kind === "operation" ? command.operation : null;
    const keepsValue = operation?.kind === "put" && operation.value === null;
    for (const { value } of keepsValue ? [] : outcome.changes)
      this.#putCountByValue.set(value, this.countPutsOfValue(value) + 1);
    return outcome;
  }

  #executeCommand(index: LogIndex, command: Command): ModelOutcome {
    switch (command.kind) {
      case "put":
        return evaluate(this, plainPut(command));
      case "putMany":
        return this.#runAsTransaction([
          ...new Map(command.writes.map((write) => [write.key, plainPut(write)])).values(),
        ]);
      case "operation":
        return evaluate(this, command.operation);
      case "grantLease":
        if (this.leases.has(command.lease)) return "lease already exists";
        this.leases.set(command.lease, {
          ttlSeconds: command.ttlSeconds,
          grantIndex: this.#clusterVersion > 1 ? index : 0,
          checkpointedTtlSeconds: null,
        });
        break;
      case "revokeLease":
        return this.#revoke(command.lease);
      case "leaseTimes":
        for (const { id, grantIndex, remainingSeconds } of command.savedTtls) {
          const lease = this.leases.get(id);
          if (lease?.grantIndex === grantIndex) lease.checkpointedTtlSeconds = remainingSeconds;
        }
        break;
      case "compact":
        if (command.revision <= this.#compactedRevision) return COMPACTED_MESSAGE;
        if (command.revision > this.revision) return FUTURE_REVISION_MESSAGE;
        this.#compactedRevision = command.revision;
        break;
      case "auth": {
        const state = structuredClone(this.authStateHistory.at(-1) as ModelAuthState);
        const refusal = applyModelAuthChange(state, command.change);
        if (refusal !== null) return refusal;
        this.authStateHistory.push(state);
        break;
      }
      case "clusterInfo": {
        const { change } = command;
        if (change.kind === "version") this.#clusterVersion = Math.max(this.#clusterVersion, change.version);
        if (change.kind === "alarm" && change.alarm.type === NOSPACE_ALARM)
          this.noSpaceAlarmMembers[change.isActive ? "add" : "delete"](change.alarm.member);
        if (change.kind === "limit")
          this.#limits = [...limitsExcludingSubject(this.#limits, change.limit), change.limit];
        if (change.kind === "noLimit") this.#limits = limitsExcludingSubject(this.#limits, change.subject);
        break;
      }
      default:
    }
    return { response: { ...EMPTY_RESPONSE, revision: this.revision }, changes: [] };
  }

  #revoke(lease: LeaseId): ModelOutcome {
    if (!this.leases.delete(lease)) return LEASE_NOT_FOUND;
    const keys = this.history.keysWithLease(lease, this.revision);
    return this.#runAsTransaction(
      keys.map((key) => ({ kind: "delete", range: { start: key, end: `${key}\0` }, wantsFormer: false })),
    );
  }

  /** Applies the operations as one transaction. The response has only a header. */
  #runAsTransaction(success: readonly KvOperation[]): ModelOutcome {
    const outcome = evaluate(this, { kind: "transaction", compare: [], success, failure: [] });
    if (typeof outcome === "string") return outcome;
    return { response: { ...EMPTY_RESPONSE, revision: outcome.response.revision }, changes: outcome.changes };
  }
}

export function plainPut({ key, value }: KeyValueToPut): KvOperation {
  return { kind: "put", key, value, lease: 0n, wantsFormer: false };
}

function limitsExcludingSubject(
  limits: readonly UsageLimit[],
  { scope, name }: LimitSubject,
): readonly UsageLimit[] {
  return limits.filter((limit) => limit.scope !== scope || limit.name !== name);
}

function addsData(command: Command): boolean {
  if (command.kind === "operation")
    return flattenTxnOperations(command.operation).some(({ kind }) => kind === "put");
  return command.kind === "put" || command.kind === "putMany" || command.kind === "grantLease";
}
