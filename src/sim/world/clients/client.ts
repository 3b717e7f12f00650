/**
 * A simulated client that reads and writes keys through RaftKV's own API or etcd's API, with timeouts and retries. It
 * records every operation and its outcome for the linearizability check.
 */
import { requireDefined } from "../../../base/assert.ts";
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { ClientAssignedRequestId, KeyValueToPut } from "../../../engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../engine/kv/key-range.ts";
import {
  unconditionalTxn,
  type KvOperation,
  type TxnComparison,
} from "../../../engine/kv/txn/transaction.ts";
import { check } from "../../checks/violation.ts";
import type { ObservedPutOutcome, Value } from "../../linearizability/history.ts";
import type { ModelResponse } from "../../model/evaluation.ts";
import { plainPut } from "../../model/store-model.ts";
import {
  classifyAnswer,
  nativeDeleteRequest,
  nativeGetRequest,
  nativePutRequest,
  valueInGetReply,
  type ClientAnswer,
  type NativeService,
} from "./key-calls.ts";
import { KeyLister } from "./key-lister.ts";
import type { SimCluster } from "../cluster.ts";
import { callEtcdApiWithoutRetry, type SimEndpoint } from "./etcd-call.ts";
import type { SimEtcdRequest } from "./etcd-messages.ts";
import { operationRequest, decodeModelResponse } from "./operation-messages.ts";
import { rangeOperationWithDefaults } from "../../../net/requests/request-format.ts";
import { NEVER_EVICTING_RETRY_WINDOW_SIZE } from "../../settings.ts";
import { SimServer } from "../server.ts";
import type { Workload } from "./direct-client.ts";

/**
 * The API that a client uses, and where it calls. Only a client with request ids of its own may repeat a write whose
 * outcome is unknown.
 */
type ClientKind =
  /** raft.proto, anywhere. Every write has a request id of its own. */
  | "ownRequestIds"
  /** raft.proto at a frontend. All writes reuse one request id, as some real clients do. */
  | "sameRequestId"
  /** raft.proto at a frontend, without request ids. */
  | "throughFrontend"
  /** raft.proto at the members, without request ids. */
  | "noIds"
  | "etcd"
  | "etcdThroughFrontend";

/**
 * The kinds that stay correct when servers remember only a few calls for deduplication. A kind is listed several times
 * to make it more likely.
 */
const KINDS_FOR_SMALL_RETRY_WINDOW: readonly [ClientKind, ...ClientKind[]] = [
  "sameRequestId",
  "throughFrontend",
  "noIds",
  "etcd",
  "etcd",
  "etcd",
  "etcdThroughFrontend",
  "etcdThroughFrontend",
];
/** With a small retry window, servers could forget a request id of an "ownRequestIds" client before the retry arrives. */
const ALL_KINDS = [...KINDS_FOR_SMALL_RETRY_WINDOW, "ownRequestIds", "ownRequestIds"] as const;

const MIN_ATTEMPT_TIMEOUT_US = 200_000;
/** The longest timeout of an attempt. It is long because members and frontends wait for a leader and retry by themselves. */
export const MAX_ATTEMPT_TIMEOUT_US = 2_500_000;
/** The probability that an attempt has a deadline that expires at about the time of its answer. */
const SHORT_DEADLINE_CHANCE = 0.05;
const MAX_SHORT_TIMEOUT_US = 50_000;
const RETRY_DELAY_MAX_US = 60_000;
/** How long a client tries before it gives up an operation. */
const OPERATION_TIMEOUT_US = 6_000_000;
/** The probability that a call goes to a random server instead of the previous one. */
const SWITCH_SERVER_CHANCE = 0.3;
const MAX_BATCH_WRITES = 4;
/** The shares of List among the reads, and of Delete among the writes, of a client that makes these calls. */
const LIST_SHARE = 0.3;
const NATIVE_DELETE_SHARE = 0.1;

const FRONTEND_CLIENT_KINDS: ReadonlySet<ClientKind> = new Set([
  "throughFrontend",
  "sameRequestId",
  "etcdThroughFrontend",
]);

interface OperationCallbacks<Answer> {
  readonly onDone: (answer: Answer) => void;
  readonly onGivenUp: (outcome: { readonly kind: "unknown" | "failed" }) => void;
}

interface ClientOperation extends OperationCallbacks<ProtoFields | null> {
  /** The key or keys, for the trace. */
  readonly keyTextForTrace: string;
  readonly request: SimEtcdRequest;
  readonly isWrite: boolean;
  readonly deadlineUs: number;
  /** Whether an earlier attempt had an unknown outcome, and so may have taken effect. */
  mayHaveHappened: boolean;
}

export class SimClient implements Workload {
  readonly #id: number;
  readonly #kind: ClientKind;
  readonly #cluster: SimCluster;
  readonly #members: readonly SimServer[];
  #operationCount = 0;
  /** The value that the client last saw for each key. */
  readonly #lastSeenValues = new Map<string, Value>();
  /** The server that the client calls next. For raft.proto calls, this is the presumed leader. */
  #targetServer: SimServer;
  #isBusy = false;
  #isStopped = false;
  /** The probability of restarting a frontend before a call to it. It applies until the first `stop`. */
  frontendRestartChance = 0;
  /** Whether the client also calls Delete and List, if it uses raft.proto. */
  deletesAndLists = false;
  readonly #lister: KeyLister;
  readonly #nativelyDeletedKeys = new Set<string>();
  #thinkTimeUs: number;
  /**
   * The number of times that `resume` has been called. A scheduled operation is dropped if this count has changed in
   * the meantime, so that the client never runs two operations at once.
   */
  #workloadResumeCount = 0;

  constructor(id: number, cluster: SimCluster, endpoints: readonly SimEndpoint[], thinkTimeUs: number) {
    const isWindowSmall = cluster.settings.retryWindow < NEVER_EVICTING_RETRY_WINDOW_SIZE;
    this.#id = id;
    this.#kind = cluster.random.pick(isWindowSmall ? KINDS_FOR_SMALL_RETRY_WINDOW : ALL_KINDS);
    this.#cluster = cluster;
    this.#lister = new KeyLister(cluster);
    this.#members = endpoints.filter((each) => each instanceof SimServer);
    this.#thinkTimeUs = thinkTimeUs;
    this.#targetServer = this.#randomMember();
    this.#scheduleNextOperation();
  }

  get isIdle(): boolean {
    return !this.#isBusy;
  }

  /** Starts no more operations. */
  stop(): void {
    this.#isStopped = true;
    this.frontendRestartChance = 0;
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
      const isRead = !random.chance(0.5);
      const deletesAndLists = this.deletesAndLists && !this.#usesEtcdApi;
      if (isRead && deletesAndLists && random.chance(LIST_SHARE)) this.#list();
      else if (isRead) this.#get(key);
      else if (deletesAndLists && random.chance(NATIVE_DELETE_SHARE)) this.#deleteViaNativeApi(key);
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
    this.#write([{ key, value }]);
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
    this.#write(writes);
  }

  /** Sets the key if it still has the value that the client saw last. */
  #compareAndSwap(key: string): void {
    const { timeline } = this.#cluster;
    const [expected, value] = [this.#lastSeenValues.get(key) ?? null, `c${this.#id}-${this.#operationCount}`];
    this.#trace("swaps", { key, expected, value });
    const invocation = { client: `c${this.#id}`, key, invokedAt: timeline.nowUs };
    const observe = this.#cluster.history.beginCompareAndSwap(invocation, expected, value);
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

  #deleteViaNativeApi(key: string): void {
    // With the same request id, a second deletion of a key could rightly count as a retry.
    if (this.#kind === "sameRequestId" && this.#nativelyDeletedKeys.has(key)) return this.#put(key);
    this.#nativelyDeletedKeys.add(key);
    this.#trace("deletes", { key });
    const request = nativeDeleteRequest(key, this.#requestId());
    this.#callWithRetries(key, true, request, this.#recordWriteInvocations([{ key, value: null }]));
  }

  #list(): void {
    this.#trace("lists", {});
    const { request, checkReply } = this.#lister.beginPage();
    this.#callWithRetries("a page", false, request, {
      onDone: (reply) => checkReply(requireDefined(reply, "a List has a reply")),
      onGivenUp: () => {},
    });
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
    this.#callWithRetries(key, operation.kind !== "range", request, {
      onDone: (answer) => {
        if (answer === null) return onGivenUp({ kind: "failed" });
        const response = decodeModelResponse(operation.kind, answer);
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
    this.#callEtcd(joinKeys(puts), only ?? unconditionalTxn(success), {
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

  #write(writes: readonly KeyValueToPut[]): void {
    if (this.#usesEtcdApi) return this.#writeViaEtcdApi(writes);
    const request = nativePutRequest(this.#pickService(), writes, this.#requestId());
    this.#callWithRetries(
      joinKeys(writes),
      true,
      request,
      this.#recordWriteInvocations(lastWritePerKey(writes)),
    );
  }

  #pickService(): NativeService {
    return FRONTEND_CLIENT_KINDS.has(this.#kind)
      ? "FrontEnd"
      : this.#cluster.random.pick(["KeyValueStore", "FrontEnd"]);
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
      this.#cluster.history.beginPut({ client: `c${this.#id}`, key, invokedAt: timeline.nowUs }, value),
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
    const observe = this.#cluster.history.beginGet({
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
    const service = this.#pickService();
    const onDone = (reply: ProtoFields | null): void => found(reply && valueInGetReply(service, reply));
    this.#callWithRetries(key, false, nativeGetRequest(service, key), { onDone, onGivenUp });
  }

  /** Retries a call until it succeeds or the client gives up. */
  #callWithRetries(
    keyTextForTrace: string,
    isWrite: boolean,
    request: SimEtcdRequest,
    observer: OperationCallbacks<ProtoFields | null>,
  ): void {
    const deadlineUs = this.#cluster.timeline.nowUs + OPERATION_TIMEOUT_US;
    this.#attempt({ keyTextForTrace, request, isWrite, deadlineUs, mayHaveHappened: false, ...observer });
  }

  #attempt(operation: ClientOperation): void {
    const { timeline, random } = this.#cluster;
    if (timeline.nowUs >= operation.deadlineUs) return this.#giveUp(operation);
    const timeoutUs = random.chance(SHORT_DEADLINE_CHANCE)
      ? random.int(1000, MAX_SHORT_TIMEOUT_US)
      : random.int(MIN_ATTEMPT_TIMEOUT_US, MAX_ATTEMPT_TIMEOUT_US);
    const { request } = operation;
    callEtcdApiWithoutRetry(
      this.#cluster,
      this.#pickEndpoint(request),
      request,
      { timeoutUs, isGoClient: true },
      (answer) => this.#handleAnswer(operation, classifyAnswer(request, answer)),
    );
  }

  #pickEndpoint({ method }: SimEtcdRequest): SimEndpoint {
    const { random, frontends } = this.#cluster;
    const needsMember = method.includes("KeyValueStore");
    const mayUseFrontend = this.#kind === "ownRequestIds" && !needsMember;
    if (FRONTEND_CLIENT_KINDS.has(this.#kind) || (mayUseFrontend && random.chance(0.5))) {
      const frontend = random.pick(frontends);
      if (random.chance(this.frontendRestartChance)) {
        frontend[random.pick(["stop", "kill"] as const)]();
        frontend.start();
      }
      return frontend;
    }
    // Usually stay with the same server, as a client with a connection does. Only the leader takes a write of KeyValueStore.
    const needsLeader = needsMember && method.includes("Put");
    if (!needsLeader && random.chance(SWITCH_SERVER_CHANCE)) this.#targetServer = this.#randomMember();
    return this.#targetServer;
  }

  #randomMember(): SimServer {
    return this.#cluster.random.shuffle(this.#members)[0] ?? this.#cluster.servers[0];
  }

  /** Completes, retries or abandons the operation after an attempt. */
  #handleAnswer(operation: ClientOperation, answer: ClientAnswer): void {
    const { timeline, random, servers } = this.#cluster;
    if (answer.kind === "done") {
      this.#trace("is answered", { key: operation.keyTextForTrace });
      operation.onDone(answer.response);
      return this.#finishOperation();
    }
    operation.mayHaveHappened ||= answer.kind === "unknown";
    const hint = answer.kind === "refused" && random.chance(0.8) ? answer.leaderId : null;
    this.#targetServer = servers[hint ?? -1] ?? this.#randomMember();
    const mustNotRetry = operation.mayHaveHappened && this.#kind !== "ownRequestIds";
    // Sometimes do not retry a write that was definitely refused, so that the checks can verify that it had no effect.
    if (operation.isWrite && (mustNotRetry || random.chance(0.3))) return this.#giveUp(operation);
    timeline.schedule(random.int(1, RETRY_DELAY_MAX_US), () => this.#attempt(operation));
  }

  #giveUp(operation: ClientOperation): void {
    const { keyTextForTrace, mayHaveHappened } = operation;
    this.#trace("gives up", { key: keyTextForTrace, mayHaveHappened });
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
