/**
 * A simulated client that reads and writes keys through RaftKV's own API or etcd's API, with timeouts and retries. It
 * records every operation and its outcome for the linearizability check.
 */
import type {
  Command,
  DeduplicationIds,
  ClientAssignedRequestId,
  KeyValueToPut,
} from "../../../engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../engine/kv/key-range.ts";
import type { TxnComparison, KvOperation } from "../../../engine/kv/txn/transaction.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { check } from "../../checks/violation.ts";
import type { OperationHistory, ObservedPutOutcome, Value } from "../../linearizability/history.ts";
import type { ModelResponse } from "../../model/evaluation.ts";
import { plainPut } from "../../model/store-model.ts";
import {
  answerCall,
  classifyEtcdResponse,
  REFUSED_ANSWER,
  type ClientAnswer,
  type SimClientRequest,
} from "./client-call.ts";
import type { SimCluster } from "../cluster.ts";
import { callEtcdApiWithoutRetry } from "./etcd-call.ts";
import type { FrontendCallHandle, SimFrontend } from "./frontend.ts";
import { operationRequest, decodeModelResponse } from "./operation-messages.ts";
import { rangeOperationWithDefaults } from "../../../net/requests/request-format.ts";

/** How a client identifies its writes, which decides whether a retry is recognised. */
export type ClientKind =
  /** Every write has a request id of its own. */
  | "ownRequestIds"
  /** All writes reuse one request id, as some real clients do. The calls go through a frontend. */
  | "sameRequestId"
  /** No request ids. The calls go through a frontend. */
  | "throughFrontend"
  /** No request ids and no frontend: the client must not retry a write that may have taken effect. */
  | "noIds"
  /**
   * Calls etcd's API on any member. The member assigns new retry ids to each call, so a client's retry would count as a
   * new write. The client therefore must not retry a write whose outcome is unknown.
   */
  | "etcd"
  /** Calls etcd's API through a simulated frontend, which adds retry ids to each write. The call can go to any member. */
  | "etcdThroughFrontend";

const MIN_ATTEMPT_TIMEOUT_US = 200_000;
const MAX_ATTEMPT_TIMEOUT_US = 1_200_000;
/** The longest timeout of an etcd call. It is long because the member waits for a leader and retries by itself. */
export const MAX_ETCD_ATTEMPT_TIMEOUT_US = 2_500_000;
const RETRY_DELAY_MAX_US = 60_000;
/** How long a client tries before it gives up an operation. */
const OPERATION_TIMEOUT_US = 6_000_000;
/** The fraction of reads that go to the presumed leader. The others go to a random server, even a non-member. */
const CHANCE_OF_SENDING_READ_TO_LEADER = 0.4;
/** The probability that an etcd call goes to a random server instead of the previous one. */
const SWITCH_SERVER_CHANCE = 0.3;
const MAX_BATCH_WRITES = 4;

/** The kinds of clients whose writes go through a frontend, which assigns each write an id for deduplication. */
const FRONTEND_CLIENT_KINDS: ReadonlySet<ClientKind> = new Set([
  "throughFrontend",
  "sameRequestId",
  "etcdThroughFrontend",
]);

interface OperationCallbacks<Answer> {
  readonly onDone: (answer: Answer) => void;
  readonly onGivenUp: (outcome: { readonly kind: "unknown" | "failed" }) => void;
}

interface ClientOperation extends OperationCallbacks<ClientAnswer> {
  /** The key or keys, for the trace. */
  readonly keyTextForTrace: string;
  readonly request: SimClientRequest;
  readonly isWrite: boolean;
  readonly frontendCall: FrontendCallHandle | null;
  readonly deadlineUs: number;
  /** Whether an earlier attempt had an unknown outcome, and so may have taken effect. */
  mayHaveHappened: boolean;
}

export class SimClient {
  readonly #id: number;
  readonly #kind: ClientKind;
  readonly #cluster: SimCluster;
  readonly #operationHistory: OperationHistory;
  readonly #frontend: SimFrontend;
  #operationCount = 0;
  /** The value that the client last saw for each key. */
  readonly #lastSeenValues = new Map<string, Value>();
  /** The server that the client calls next. For raft.proto calls, this is the presumed leader. */
  #targetServerId: MemberId;
  #isBusy = false;
  #isStopped = false;
  #thinkTimeUs: number;
  /**
   * The number of times that `resume` has been called. A scheduled operation is dropped if this count has changed in
   * the meantime, so that the client never runs two operations at once.
   */
  #workloadResumeCount = 0;

  constructor(
    id: number,
    kind: ClientKind,
    cluster: SimCluster,
    history: OperationHistory,
    frontend: SimFrontend,
  ) {
    this.#id = id;
    this.#kind = kind;
    this.#cluster = cluster;
    this.#operationHistory = history;
    this.#frontend = frontend;
    this.#thinkTimeUs = cluster.settings.thinkTimeUs;
    this.#targetServerId = cluster.random.int(0, cluster.servers.length - 1);
    this.#scheduleNextOperation();
  }

  /** Whether the client has no operation in progress. */
  get isIdle(): boolean {
    return !this.#isBusy;
  }

  /** Starts no more operations. */
  stop(): void {
    this.#isStopped = true;
  }

  /** Continues after a stop, with a mean time of `thinkTimeUs` between operations. */
  resume(thinkTimeUs: number): void {
    this.#thinkTimeUs = thinkTimeUs;
    this.#isStopped = false;
    this.#workloadResumeCount += 1;
    if (!this.#isBusy) this.#scheduleNextOperation();
  }

  #scheduleNextOperation(): void {
    const { timeline, random, settings } = this.#cluster;
    const resumed = this.#workloadResumeCount;
    timeline.schedule(random.int(1, 2 * this.#thinkTimeUs), () => {
      if (this.#isStopped || this.#workloadResumeCount !== resumed) return;
      this.#isBusy = true;
      this.#operationCount += 1;
      const key = `k${random.int(1, settings.keys)}`;
      if (!random.chance(0.5)) this.#get(key);
      else if (this.#usesEtcdApi && random.chance(settings.swapShare)) this.#compareAndSwap(key);
      else if (this.#usesEtcdApi && random.chance(settings.deleteShare)) this.#delete(key);
      else if (this.#usesEtcdApi && random.chance(settings.touchShare)) this.#putIgnoringValue(key);
      else if (random.chance(settings.batchShare)) this.#putMany(key);
      else this.#put(key);
    });
  }

  #put(key: string): void {
    const { random } = this.#cluster;
    // Sometimes pad the value, so that it spans several disk sectors.
    const length = random.chance(0.1) ? random.int(100, 2000) : 0;
    const value = `c${this.#id}-${this.#operationCount}`.padEnd(length, "-");
    this.#trace("puts", { key, value });
    this.#write([{ key, value }], (ids) => ({ kind: "put", key, value, ...ids }));
  }

  #putMany(firstKey: string): void {
    const { random, settings } = this.#cluster;
    const others = Array.from(
      { length: random.int(0, MAX_BATCH_WRITES - 1) },
      () => `k${random.int(1, settings.keys)}`,
    );
    const writes = [firstKey, ...others].map((key, n) => ({
      key,
      value: `c${this.#id}-${this.#operationCount}.${n}`,
    }));
    this.#trace("puts a batch", { writes: writes.map(({ key, value }) => `${key} = ${value}`).join(", ") });
    this.#write(writes, (ids) => ({ kind: "putMany", writes, ...ids }));
  }

  /** Sets the key if it still has the value that the client saw last. */
  #compareAndSwap(key: string): void {
    const { timeline } = this.#cluster;
    const [expected, value] = [this.#lastSeenValues.get(key) ?? null, `c${this.#id}-${this.#operationCount}`];
    this.#trace("swaps", { key, expected, value });
    const invocation = { client: `c${this.#id}`, key, invokedAt: timeline.nowUs };
    const observe = this.#operationHistory.beginCompareAndSwap(invocation, expected, value);
    const range = singleKeyRange(key);
    const comparison: TxnComparison =
      expected === null
        ? { range, field: "createRevision", relation: "equal", operand: 0 }
        : { range, field: "value", relation: "equal", operand: expected };
    const [success, failure] = [[plainPut({ key, value })], [rangeOperationWithDefaults(range)]];
    const swap: KvOperation = { kind: "transaction", compare: [comparison], success, failure };
    this.#callEtcd(key, swap, {
      onDone: ({ succeeded, responses }) => {
        const found = succeeded ? value : (responses[0]?.pairs[0]?.value ?? null);
        this.#lastSeenValues.set(key, found);
        const completedAt = timeline.nowUs;
        observe(
          succeeded ? { kind: "swapped", completedAt } : { kind: "notSwapped", completedAt, value: found },
        );
      },
      onGivenUp: observe,
    });
  }

  #delete(key: string): void {
    this.#trace("deletes", { key });
    const deletion: KvOperation = { kind: "delete", range: singleKeyRange(key), wantsFormer: false };
    this.#callEtcd(key, deletion, this.#recordWriteInvocations([{ key, value: null }]));
  }

  /** Puts a key with `ignore_value`, which keeps its value. Servers refuse that if the key is missing. */
  #putIgnoringValue(key: string): void {
    this.#trace("touches", { key });
    const touch: KvOperation = { kind: "put", key, value: null, lease: null, wantsFormer: false };
    this.#callEtcd(key, touch, this.#recordWriteInvocations([]));
  }

  /** Sends `operation` through etcd's API, and retries it where that is safe. */
  #callEtcd(
    key: string,
    operation: KvOperation,
    { onDone, onGivenUp }: OperationCallbacks<ModelResponse>,
  ): void {
    const request = operationRequest(operation);
    const responded = this.#cluster.checks.clientResponseChecker.beginRevisionCheck();
    this.#callWithRetries(key, operation.kind !== "range", (routed) => ({ kind: "etcd", request, routed }), {
      onDone: (answer) => {
        if (answer.kind !== "response" || answer.response === null) return onGivenUp({ kind: "failed" });
        const response = decodeModelResponse(operation.kind, answer.response);
        responded(response.revision);
        onDone(response);
      },
      onGivenUp,
    });
  }

  get #usesEtcdApi(): boolean {
    return this.#kind === "etcd" || this.#kind === "etcdThroughFrontend";
  }

  #writeViaEtcdApi(writes: readonly KeyValueToPut[]): void {
    // A transaction must not put a key twice.
    const puts = lastWritePerKey(writes);
    const success = puts.map(plainPut);
    const [only] = writes.length === 1 ? success : [];
    const { onDone, onGivenUp } = this.#recordWriteInvocations(puts);
    this.#callEtcd(joinKeys(puts), only ?? { kind: "transaction", compare: [], success, failure: [] }, {
      onDone: ({ revision }) => {
        const { history } = this.#cluster.checks.stateMachineChecker.model;
        for (const { key, value } of puts) {
          const pair = history.versionAt(key, revision);
          const isItsOwn =
            pair?.value === value && pair.previousVersion?.value !== value && pair.modRevision === revision;
          check("Revisions", isItsOwn, () => {
            return `${key} = ${value} is answered with revision ${revision}, which has not put it`;
          });
        }
        onDone(null);
      },
      onGivenUp,
    });
  }

  #write(writes: readonly KeyValueToPut[], commandOf: (ids: DeduplicationIds) => Command): void {
    if (this.#usesEtcdApi) return this.#writeViaEtcdApi(writes);
    const request = this.#requestId();
    const observer = this.#recordWriteInvocations(lastWritePerKey(writes));
    this.#callWithRetries(
      joinKeys(writes),
      true,
      (routed) => ({ kind: "put", command: commandOf({ request, routed }) }),
      observer,
    );
  }

  /**
   * Records the start of each write for the linearizability check. Returns callbacks that record one outcome for all of
   * the writes.
   */
  #recordWriteInvocations(
    writes: readonly { readonly key: string; readonly value: Value }[],
  ): OperationCallbacks<unknown> {
    const { timeline } = this.#cluster;
    const observers = writes.map(({ key, value }) =>
      this.#operationHistory.beginPut({ client: `c${this.#id}`, key, invokedAt: timeline.nowUs }, value),
    );
    const observe = (observation: ObservedPutOutcome): void => observers.forEach((each) => each(observation));
    return { onDone: () => observe({ kind: "ok", completedAt: timeline.nowUs }), onGivenUp: observe };
  }

  #requestId(): ClientAssignedRequestId | null {
    const clientId = this.#id + 1;
    if (this.#kind === "sameRequestId") return { clientId, requestId: 1 };
    return this.#kind === "ownRequestIds" ? { clientId, requestId: this.#operationCount } : null;
  }

  #get(key: string): void {
    const { timeline } = this.#cluster;
    const observe = this.#operationHistory.beginGet({
      client: `c${this.#id}`,
      key,
      invokedAt: timeline.nowUs,
    });
    this.#trace("gets", { key });
    const found = (value: Value): void => {
      this.#lastSeenValues.set(key, value);
      observe({ kind: "ok", completedAt: timeline.nowUs, value });
    };
    const onGivenUp = (): void => observe({ kind: "unanswered" });
    if (this.#usesEtcdApi) {
      const onDone = ({ pairs }: ModelResponse): void => found(pairs[0]?.value ?? null);
      return this.#callEtcd(key, rangeOperationWithDefaults(singleKeyRange(key)), { onDone, onGivenUp });
    }
    const onDone = (answer: ClientAnswer): void => found(answer.kind === "done" ? answer.value : null);
    this.#callWithRetries(key, false, () => ({ kind: "get", key }), { onDone, onGivenUp });
  }

  /** Retries a call until it succeeds or the client gives up. */
  #callWithRetries(
    key: string,
    isWrite: boolean,
    callOf: (routed: DeduplicationIds["routed"]) => SimClientRequest,
    observer: OperationCallbacks<ClientAnswer>,
  ): void {
    const numbered = isWrite && FRONTEND_CLIENT_KINDS.has(this.#kind) ? this.#frontend.assignCallIds() : null;
    const call = callOf(numbered?.retryIds ?? null);
    const giveUpUs = this.#cluster.timeline.nowUs + OPERATION_TIMEOUT_US;
    this.#attempt({
      keyTextForTrace: key,
      request: call,
      isWrite,
      frontendCall: numbered,
      deadlineUs: giveUpUs,
      mayHaveHappened: false,
      ...observer,
    });
  }

  #attempt(operation: ClientOperation): void {
    const { timeline, random } = this.#cluster;
    if (timeline.nowUs >= operation.deadlineUs) {
      this.#giveUp(operation);
      return;
    }
    const timeoutUs = random.int(
      MIN_ATTEMPT_TIMEOUT_US,
      this.#kind === "etcd" ? MAX_ETCD_ATTEMPT_TIMEOUT_US : MAX_ATTEMPT_TIMEOUT_US,
    );
    this.#send(
      operation.request,
      timeoutUs,
      (answer) => this.#handleAnswer(operation, answer),
      operation.mayHaveHappened,
    );
    if (operation.mayHaveHappened) this.#redeliverOldCall(operation.request);
  }

  /**
   * Simulates a stalled connection that delivers a write long after a retry of that write has succeeded. Looks up the
   * frontend's oldest write that was pending when `call` was first sent. If that write has been answered by now, sends
   * it again with the probability `lateCalls`.
   */
  #redeliverOldCall(call: SimClientRequest): void {
    const { network, random } = this.#cluster;
    const older = this.#frontend.answeredCallListedAsPendingBy(call);
    if (older !== null && random.chance(network.settings.lateCalls))
      this.#send(older, MAX_ATTEMPT_TIMEOUT_US, () => {});
  }

  /** Completes, retries or abandons the operation after an attempt. `answer` is null if the attempt timed out. */
  #handleAnswer(operation: ClientOperation, answer: ClientAnswer | null): void {
    const { timeline, random, servers } = this.#cluster;
    const { keyTextForTrace, request, isWrite } = operation;
    if (answer?.kind === "done" || answer?.kind === "response") {
      this.#trace(
        "is answered",
        answer.kind === "done" ? { key: keyTextForTrace, value: answer.value } : { key: keyTextForTrace },
      );
      operation.frontendCall?.markAnswered(request);
      operation.onDone(answer);
      this.#finishOperation();
      return;
    }
    if (answer === null || answer.kind !== "refused") operation.mayHaveHappened = true;
    const mustNotRetry = (this.#kind === "noIds" || this.#kind === "etcd") && operation.mayHaveHappened;
    // Sometimes do not retry a write that was definitely refused, so that the checks can verify that it had no effect.
    const isDeterred = this.#kind === "etcd" && random.chance(0.5);
    if (isWrite && (isDeterred || mustNotRetry || answer?.kind === "expired")) {
      this.#giveUp(operation);
      return;
    }
    const hint = answer?.kind === "refused" ? answer.leaderId : null;
    this.#targetServerId = hint !== null && hint < servers.length ? hint : random.int(0, servers.length - 1);
    timeline.schedule(random.int(1, RETRY_DELAY_MAX_US), () => this.#attempt(operation));
  }

  /** Sends one attempt of a call. `onAnswer` runs exactly once, and receives null on a timeout. */
  #send(
    call: SimClientRequest,
    timeoutUs: number,
    onAnswer: (answer: ClientAnswer | null) => void,
    isRepeated: boolean = false,
  ): void {
    const { network, timeline, servers, checks, random, fail } = this.#cluster;
    if (call.kind === "etcd") {
      // Real frontends and the TypeScript SDK send retry ids in different headers. To test both headers, a simulated
      // frontend with an even id imitates the SDK.
      const isOfClient = call.routed !== null && call.routed.routerId % 2 === 0;
      const options = {
        timeoutUs,
        routed: call.routed,
        ...(isOfClient && { sinceRevision: isRepeated ? 0 : null }),
      };
      // Usually stay with the same server, as a client with a connection does.
      if (random.chance(SWITCH_SERVER_CHANCE)) this.#targetServerId = random.int(0, servers.length - 1);
      callEtcdApiWithoutRetry(
        this.#cluster,
        servers[this.#targetServerId] ?? servers[0],
        call.request,
        options,
        (answer) => {
          onAnswer(answer === null ? null : classifyEtcdResponse(answer));
        },
      );
      return;
    }
    let isSettled = false;
    const settle = (answer: ClientAnswer | null): void => {
      if (!isSettled) onAnswer(answer);
      isSettled = true;
    };
    timeline.schedule(timeoutUs, () => settle(null));
    const toAnyServer = call.kind === "get" && !random.chance(CHANCE_OF_SENDING_READ_TO_LEADER);
    const server = servers[toAnyServer ? random.int(0, servers.length - 1) : this.#targetServerId];
    network.sendOnClientLink(() => {
      const node = server?.node ?? null;
      if (server === undefined || node === null) {
        network.sendOnClientLink(() => settle(REFUSED_ANSWER));
        return;
      }
      server.process.scheduleIoCallback(0, () => {
        answerCall(server, node, call, checks)
          .then((answer) => network.sendOnClientLink(() => settle(answer)))
          .catch(fail);
      });
    });
  }

  #giveUp(operation: ClientOperation): void {
    const { keyTextForTrace, mayHaveHappened } = operation;
    this.#trace("gives up", { key: keyTextForTrace, mayHaveHappened });
    operation.frontendCall?.markNoMoreRetries();
    operation.onGivenUp({ kind: mayHaveHappened ? "unknown" : "failed" });
    this.#finishOperation();
  }

  #finishOperation(): void {
    this.#isBusy = false;
    this.#scheduleNextOperation();
  }

  #trace(what: string, detail: unknown): void {
    this.#cluster.recordTraceEvent({ subject: `client ${this.#id}`, what, detail });
  }
}

/** Keeps only the last write to each key, because a batch's earlier writes to that key are never visible. */
function lastWritePerKey(writes: readonly KeyValueToPut[]): readonly KeyValueToPut[] {
  return [...new Map(writes.map((write) => [write.key, write])).values()];
}

function joinKeys(writes: readonly KeyValueToPut[]): string {
  return writes.map(({ key }) => key).join();
}
