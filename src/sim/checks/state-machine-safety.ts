/**
 * State Machine Safety (Raft §5.4.3): all servers commit the same entry at each index, get the same result when they
 * apply it, and have the same state afterwards.
 *
 * The checker applies every entry to its own instance of the real state machine. It compares that instance's results
 * with `StoreModel`, a model of etcd's behaviour. A snapshot is compared with a replay of the entries up to its index.
 */
import type { Command } from "../../engine/kv/commands/command.ts";
import type { KvState } from "../../engine/kv/state/kv-state.ts";
import { KvStateMachine, type ApplyResult } from "../../engine/kv/state-machine.ts";
import type { Entry, LogIndex, MemberId } from "../../engine/raft/entry.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import { StoreModel } from "../model/store-model.ts";
import type { CommittedLog } from "./raft/committed-log.ts";
import { describeCommand, isSameCommand, haveSamePayload } from "./raft/log-matching.ts";
import { RevisionStampChecker } from "./stamps.ts";
import { changesMatchModel, historyMatchesModel } from "./store-changes.ts";
import { check } from "./violation.ts";
import { stateDigest } from "./state-digest.ts";

interface AppliedCommand {
  readonly command: Command;
  readonly result: ApplyResult["kind"];
}

export class StateMachineSafetyChecker {
  readonly #committedLog: CommittedLog;
  readonly #referenceStateMachine: KvStateMachine;
  /** The commands that `#referenceStateMachine` has applied, from index 1. null stands for an entry without a command. */
  readonly #referenceCommandLog: (Command | null)[] = [];
  /** The revision and the compacted revision after each entry, by log index. Index 0 describes the empty store. */
  readonly #revisionRangeTextByLogIndex: string[] = [];
  /**
   * State machines that replay the log to verify snapshots, by descending applied index. They are kept so that later
   * replays need not start at entry 1.
   */
  readonly #stateMachinesForLogReplay: KvStateMachine[] = [];
  readonly #appliedCommands = new Map<LogIndex, AppliedCommand>();
  readonly #logIndexesOfLostCachedResponses = new Set<LogIndex>();
  readonly #initialClusterVersion: number | undefined;
  readonly model: StoreModel;
  readonly stampChecker = new RevisionStampChecker();

  constructor(committed: CommittedLog, retryWindow: number, firstVersion?: number) {
    this.#committedLog = committed;
    this.#initialClusterVersion = firstVersion;
    this.model = new StoreModel(firstVersion);
    this.#referenceStateMachine = this.#createEmptyStateMachine(retryWindow);
    this.#revisionRangeTextByLogIndex.push(formatCurrentAndCompactedRevision(this.#referenceStateMachine));
  }

  #createEmptyStateMachine(retryWindow: number): KvStateMachine {
    const machine = new KvStateMachine(retryWindow);
    machine.setInitialClusterVersion(this.#initialClusterVersion);
    return machine;
  }

  /** Server `id` commits `entry`, and another server has committed `known` at the same index. Checks that the two are equal. */
  checkSameEntry(id: MemberId, entry: Entry, known: Entry): void {
    const { index, term } = entry;
    check("State Machine Safety", known.term === term && haveSamePayload(known, entry), () => {
      return `server ${id} committed entry ${index} of term ${term}, another server entry ${index} of term ${known.term}`;
    });
  }

  /** Checks that the last entry of a snapshot of server `id` is committed, with the same term. */
  checkSnapshotPosition(id: MemberId, { index, term }: LogPosition): void {
    const committed = this.#committedLog.termAt(index);
    check("State Machine Safety", committed === term, () => {
      return `server ${id} has a snapshot at entry ${index} of term ${term}; committed there: ${committed === undefined ? "nothing" : `term ${committed}`}`;
    });
  }

  /**
   * Servers cache a write's response to answer retries. A server cannot do so if the response includes a value that is
   * damaged on its disk. Its cache then differs from the others', so state comparisons skip the response for `index`.
   */
  onCachedResponseLost(index: LogIndex): void {
    this.#logIndexesOfLostCachedResponses.add(index);
  }

  /** Returns a digest of the state that all servers must agree on. */
  replicatedStateDigest(state: KvState): string {
    return stateDigest(state, this.#logIndexesOfLostCachedResponses);
  }

  /** `state` comes from a snapshot taken or installed by server `id`. Checks that a replay of the log gives the same state. */
  checkState(id: MemberId, state: KvState): void {
    const index = state.appliedIndex;
    check(
      "State Machine Safety",
      this.replicatedStateDigest(state) === this.#stateDigestAtIndex(index),
      () => {
        return `server ${id}: snapshot ${index} is not the state after entry ${index}`;
      },
    );
  }

  /** Checks a durable checkpoint's keys and history against the model. `withDigest` adds a costly check of the whole state. */
  checkCheckpoint(id: MemberId, state: KvState, withDigest: boolean): void {
    const { appliedIndex: index, store } = state;
    const isAtIndex = this.#revisionRangeTextByLogIndex[index] === formatCurrentAndCompactedRevision(state);
    check("State Machine Safety", isAtIndex && historyMatchesModel(store, this.model.history), () => {
      return `server ${id}: checkpoint ${index} has other keys or another history than the log up to there`;
    });
    this.stampChecker.checkCheckpoint(id, store, this.#referenceStateMachine.store);
    if (withDigest) this.checkState(id, state);
  }

  /** Advances the reference state machine past an entry without a command, such as a leader's no-op. */
  onNonCommandEntry(index: LogIndex): void {
    if (index !== this.#referenceStateMachine.appliedIndex + 1) return;
    this.#referenceStateMachine.skipNonCommandEntry(index);
    this.#recordApplied(null);
  }

  /**
   * Applies a command to the reference state machine and the model, when the first server begins to apply it. Returns
   * true if the command took effect. Returns false if it was refused, is a retry, or was already begun by another
   * server.
   */
  tryApplyToReferenceModel(index: LogIndex, command: Command): boolean {
    if (index !== this.#referenceStateMachine.appliedIndex + 1) return false;
    const { model } = this;
    const next = model.revision + 1;
    const { version } = this.#referenceStateMachine.clusterInfo;
    const { kind } = this.#referenceStateMachine.apply(index, command);
    this.stampChecker.recordCommand(
      index,
      command,
      version,
      this.#referenceStateMachine.revision === next ? next : null,
    );
    this.#recordApplied(command);
    // Take the state machine's word on whether the command is a retry. `ExactlyOnceChecker` checks that separately.
    const isNew = kind === "applied" || kind === "refused";
    const isRefused = isNew && typeof model.apply(index, command) === "string";
    const { store } = this.#referenceStateMachine;
    const found = [kind === "refused", store.revision, store.compactedRevision];
    const expected = [isRefused, model.revision, model.compactedRevision];
    check(
      "Revisions",
      found.join() === expected.join() && changesMatchModel(store, model.history, next),
      () => {
        return `entry ${index} (${describeCommand(command)}) is ${kind} at revision ${store.revision}, and does not do what the model does`;
      },
    );
    for (const [id, { checkpointedTtlSeconds }] of command.kind === "leaseTimes" ? model.leases : []) {
      const saved = store.leases.get(id)?.remainingSeconds;
      check(
        "Leases",
        saved === checkpointedTtlSeconds,
        () => `entry ${index} saves ${saved} s for lease ${id}, not ${checkpointedTtlSeconds}`,
      );
    }
    return kind === "applied";
  }

  /**
   * Checks that server `id` applied the same command, with the same result, as the other servers. Returns whether it is
   * the first to apply this index.
   */
  onApplied(id: MemberId, index: LogIndex, command: Command, { kind: result }: ApplyResult): boolean {
    const known = this.#appliedCommands.get(index);
    if (known === undefined) {
      this.#appliedCommands.set(index, { command, result });
      return true;
    }
    check("State Machine Safety", isSameCommand(known.command, command), () => {
      return `server ${id} applied another command at index ${index} than other servers`;
    });
    check("State Machine Safety", known.result === result, () => {
      return `server ${id} got the result ${result} at index ${index}, another server ${known.result}`;
    });
    return false;
  }

  #recordApplied(command: Command | null): void {
    this.#referenceCommandLog.push(command);
    this.#revisionRangeTextByLogIndex.push(formatCurrentAndCompactedRevision(this.#referenceStateMachine));
  }

  /**
   * Returns the digest of the state after entry `index`, or null if no server has applied it. Replays the log on
   * demand, which is cheaper than a digest after every entry.
   */
  #stateDigestAtIndex(index: LogIndex): string | null {
    if (index > this.#referenceCommandLog.length) return null;
    let replay = this.#stateMachinesForLogReplay.find(({ appliedIndex }) => appliedIndex <= index);
    if (replay === undefined)
      this.#stateMachinesForLogReplay.push(
        (replay = this.#createEmptyStateMachine(
          this.#referenceStateMachine.retryWindow.maxRememberedRequests,
        )),
      );
    for (const command of this.#referenceCommandLog.slice(replay.appliedIndex, index)) {
      if (command === null) replay.skipNonCommandEntry(replay.appliedIndex + 1);
      else replay.apply(replay.appliedIndex + 1, command);
    }
    return this.replicatedStateDigest(replay);
  }
}

function formatCurrentAndCompactedRevision({ store }: KvState): string {
  return `${store.revision}-${store.compactedRevision}`;
}
