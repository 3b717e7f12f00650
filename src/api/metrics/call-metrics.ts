import {
  counter,
  gauge,
  histogram,
  Histogram,
  monotonicMs,
  type Metric,
  type Sample,
} from "../../base/observability/metrics.ts";
import type { MessageCounts, TrafficCounters } from "../../net/grpc/http2/stream.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { STATUS } from "../../net/grpc/status.ts";
import { isPeerOnlyMethod, METHODS, RPC } from "../../net/methods.ts";
import type { MethodDeclaration } from "../../net/declaration.ts";
import type { FinishedCallPublisher } from "../load/finished-calls.ts";
import { ClientVersionCounts } from "./client-versions.ts";

/** The status names used in the `grpc_code` label, spelled as other gRPC servers spell them. */
const GRPC_CODE_NAMES: ReadonlyMap<number, string> = new Map(
  Object.entries(STATUS).map(([name, status]) => {
    if (status === STATUS.ok) return [status, "OK"];
    if (status === STATUS.cancelled) return [status, "Canceled"];
    return [status, `${name.slice(0, 1).toUpperCase()}${name.slice(1)}`];
  }),
);

export function statusName(status: number): string {
  return GRPC_CODE_NAMES.get(status) ?? String(status);
}

/** Statuses that mean that a valid call was not served. Other errors are the caller's mistakes or normal results. */
const SERVER_FAILURE_STATUSES: ReadonlySet<number> = new Set([
  STATUS.deadlineExceeded,
  STATUS.resourceExhausted,
  STATUS.internal,
  STATUS.unavailable,
  STATUS.dataLoss,
]);
const SERVER_FAILURE_REPLY_CODES: ReadonlySet<string> = new Set([
  "OVERLOADED",
  "UNKNOWN_OUTCOME",
  "UNAVAILABLE",
  "NO_CLUSTER",
  "INTERNAL",
]);

/** Reads and writes are counted separately, so that many successful reads do not hide that every write fails. */
const CALL_KINDS = ["read", "write", "other"] as const;

/** Members and frontends poll each other with the Status method, so it is counted as peer traffic. */
const STATUS_METHOD_PATH = RPC.KeyValueStore.Status.path;

/** Call counts since the process started. The message SeriesPoint in raft.proto documents each field. */
export interface CallTotals extends Readonly<Record<"calls" | "reads" | "writes" | "errors", number>> {
  readonly latency: Histogram;
}

interface MethodCounters {
  readonly labels: Readonly<Record<string, string>>;
  readonly isOmittedFromLatencyMetrics: boolean;
  startedCount: number;
  /** The number of calls that ended with gRPC status OK but carried an error in the reply, as methods of raft.proto can. */
  errorReplyCount: number;
  /** Calls that have ended with one of SERVER_FAILURE_STATUSES or SERVER_FAILURE_REPLY_CODES. */
  serverFailureCount: number;
  /** The number of finished calls per status. The count for OK is updated only in `collect()`, from `successLatency`. */
  readonly finishedCountByStatus: Map<number, number>;
  readonly successLatency: Histogram;
  readonly failureLatency: Histogram;
  readonly messageCounts: MessageCounts;
  /** The method's name if it is a peer method, or null if it is a client method. */
  readonly nameIfPeerMethod: string | null;
}

const exportsLatency = ({ isOmittedFromLatencyMetrics }: MethodCounters): boolean =>
  !isOmittedFromLatencyMetrics;

function isExcludedFromClientCallCounts({
  isOmittedFromClientLoad,
  isNative,
  requiredPrivilege,
}: MethodDeclaration): boolean {
  return isOmittedFromClientLoad === true || (isNative && requiredPrivilege === "open");
}

function isWrite({ frontend, name }: MethodDeclaration): boolean {
  return frontend === "write" || frontend === "queued" || name.startsWith("Put") || name === "Delete";
}

/**
 * Classifies a method for `raftkv_calls_total`, or returns null if its calls are not counted. Peer calls and status
 * polls are not counted. Neither are streams and blocking calls: they stay open for long, so even a routine restart
 * would show up as failed calls.
 */
function classifyAsReadWriteOrOther(path: string): (typeof CALL_KINDS)[number] | null {
  const method = METHODS.get(path);
  if (method === undefined || isPeerOnlyMethod(path) || isExcludedFromClientCallCounts(method)) return null;
  if (method.stream !== undefined || method.isOmittedFromLatencyMetrics === true) return null;
  if (method.format.keys === undefined) return "other";
  return isWrite(method) ? "write" : "read";
}

/** Counts the gRPC calls that a process serves. As in etcd, calls from peers contribute only to the byte counters. */
export class CallMetrics {
  /**
   * The number of failed calls that frontends have reported to this member. `totals` includes them. /metrics does not,
   * because each frontend already exports its failures.
   */
  failuresReportedByFrontends = 0;
  /** The listener for finished client calls. */
  finishedCallListener: Pick<FinishedCallPublisher, "reportCallEnded"> | null = null;
  readonly #peerTrafficOf: ((method: string) => TrafficCounters) | undefined;
  readonly #clientTraffic: TrafficCounters = { sentBytes: 0, receivedBytes: 0 };
  readonly #clientVersions = new ClientVersionCounts();
  readonly #countersByPath = new Map<string, MethodCounters>();
  readonly #nowMs: () => number;

  /** `peerTrafficOf` returns the byte counters for a method that peers call. */
  constructor(peerTrafficOf?: (method: string) => TrafficCounters, nowMs: () => number = monotonicMs) {
    this.#nowMs = nowMs;
    this.#peerTrafficOf = peerTrafficOf;
  }

  /** Records the start of a call. Returns a function that records the call's end and its gRPC status. */
  begin(path: string, call: ServerCall): (status: number) => void {
    const calls = this.#getOrCreateCounters(path);
    calls.startedCount += 1;
    if (calls.nameIfPeerMethod === null)
      this.#clientVersions.count(call, calls.labels["grpc_type"] === "unary");
    const peerTraffic =
      calls.nameIfPeerMethod === null ? undefined : this.#peerTrafficOf?.(calls.nameIfPeerMethod);
    call.attachTrafficCounters(peerTraffic ?? this.#clientTraffic, calls.messageCounts);
    const startMs = this.#nowMs();
    return (status) => {
      const ms = this.#nowMs() - startMs;
      if (status === STATUS.ok) {
        calls.successLatency.observe(ms);
        const { replyError } = call.record;
        if (replyError !== null) {
          calls.errorReplyCount += 1;
          if (SERVER_FAILURE_REPLY_CODES.has(replyError)) calls.serverFailureCount += 1;
        }
      } else {
        calls.failureLatency.observe(ms);
        if (SERVER_FAILURE_STATUSES.has(status)) calls.serverFailureCount += 1;
        calls.finishedCountByStatus.set(status, (calls.finishedCountByStatus.get(status) ?? 0) + 1);
      }
      if (calls.nameIfPeerMethod === null) this.finishedCallListener?.reportCallEnded(path, call, status, ms);
    };
  }

  totals(): CallTotals {
    const totals = {
      calls: this.failuresReportedByFrontends,
      reads: 0,
      writes: 0,
      errors: this.failuresReportedByFrontends,
    };
    const timed: Histogram[] = [];
    for (const [
      path,
      { successLatency, failureLatency, errorReplyCount, finishedCountByStatus, nameIfPeerMethod },
    ] of this.#countersByPath) {
      const method = METHODS.get(path);
      if (method === undefined || nameIfPeerMethod !== null || isExcludedFromClientCallCounts(method))
        continue;
      const isLongLived = method.stream !== undefined || method.isOmittedFromLatencyMetrics === true;
      totals.calls += successLatency.count + failureLatency.count;
      // Cancellation is the normal end of a stream, so it does not count as an error.
      totals.errors +=
        failureLatency.count +
        errorReplyCount -
        (isLongLived ? (finishedCountByStatus.get(STATUS.cancelled) ?? 0) : 0);
      if (method.format.keys === undefined) continue;
      totals[isWrite(method) ? "writes" : "reads"] += successLatency.count - errorReplyCount;
      if (!isLongLived) timed.push(successLatency, failureLatency);
    }
    return { ...totals, latency: Histogram.sum(timed) };
  }

  collect(): readonly Metric[] {
    // As in etcd, export zero counters for etcd methods that were never called. Otherwise Prometheus would see no
    // increase when a method's first call fails.
    for (const { path, isNative } of METHODS.values()) if (!isNative) this.#getOrCreateCounters(path);
    const all = [...this.#countersByPath.values()].filter(
      ({ nameIfPeerMethod }) => nameIfPeerMethod === null,
    );
    const ended = all.flatMap(({ labels, finishedCountByStatus, successLatency }) =>
      Array.from(
        finishedCountByStatus.set(STATUS.ok, successLatency.count),
        ([status, value]) => [{ ...labels, grpc_code: statusName(status) }, value] as const,
      ),
    );
    const { sentBytes, receivedBytes } = this.#clientTraffic;
    return [
      counter("etcd_network_client_grpc_sent_bytes_total", "Bytes to clients.", sentBytes),
      counter("etcd_network_client_grpc_received_bytes_total", "Bytes from clients.", receivedBytes),
      counter(
        "grpc_server_started_total",
        "Calls that have begun.",
        all.map(({ labels, startedCount }) => [labels, startedCount]),
      ),
      counter("grpc_server_handled_total", "Calls that have ended.", ended),
      ...(["received", "sent"] as const).map((way) =>
        counter(
          `grpc_server_msg_${way}_total`,
          `Messages that were ${way}.`,
          all.map(({ labels, messageCounts }) => [labels, messageCounts[way]]),
        ),
      ),
      histogram(
        "grpc_server_handling_seconds",
        "How long calls took.",
        all
          .filter((calls) => exportsLatency(calls) && calls.startedCount > 0)
          .map(({ labels, successLatency, failureLatency }) => [
            labels,
            Histogram.sum([successLatency, failureLatency]),
          ]),
      ),
      counter(
        "raftkv_calls_total",
        "Finished calls of both APIs, without streams and blocking calls.",
        this.#sumByKind(({ successLatency, failureLatency }) => successLatency.count + failureLatency.count),
      ),
      counter(
        "raftkv_calls_failed_total",
        "The calls of raftkv_calls_total that were valid, but not served.",
        this.#sumByKind(({ serverFailureCount }) => serverFailureCount),
      ),
      ...this.#etcdMetrics(all.filter(({ labels }) => labels["grpc_service"]?.startsWith("raft.") === false)),
    ];
  }

  #sumByKind(countOf: (calls: MethodCounters) => number): readonly Sample<number>[] {
    return CALL_KINDS.map((kind) => {
      const ofKind = this.#countersByPath
        .entries()
        .filter(([path]) => classifyAsReadWriteOrOther(path) === kind);
      return [{ kind }, ofKind.reduce((sum, [, calls]) => sum + countOf(calls), 0)];
    });
  }

  /** Returns the etcd_* metrics that are derived from the call counters. */
  #etcdMetrics(all: readonly MethodCounters[]): readonly Metric[] {
    const of = (method: string): MethodCounters | undefined =>
      all.find(({ labels }) => labels["grpc_method"] === method);
    const duration = (name: string, method: string): Metric =>
      histogram(name, `How long ${method} takes.`, of(method)?.successLatency ?? new Histogram());
    const unary = all.filter(({ labels }) => labels["grpc_type"] === "unary");
    const durations = unary.filter(exportsLatency).flatMap(({ labels, successLatency, failureLatency }) => {
      const type = labels["grpc_method"] === "Compact" ? "Compaction" : (labels["grpc_method"] ?? "");
      return [successLatency, failureLatency].map(
        (value) => [{ success: String(value === successLatency), type }, value] as const,
      );
    });
    const [defragment, promote] = [of("Defragment"), of("MemberPromote")];
    const refusedPromotions = [...(promote?.finishedCountByStatus ?? [])].filter(
      ([status]) => status !== STATUS.ok,
    );
    return [
      counter("etcd_server_client_requests_total", "Calls of clients.", this.#clientVersions.samples()),
      histogram(
        "etcd_server_request_duration_seconds",
        "How long calls of clients take.",
        durations.filter(([, { count }]) => count > 0),
      ),
      histogram("etcd_server_range_duration_seconds", "How long Range takes.", [
        [{ success: "true" }, of("Range")?.successLatency ?? new Histogram()],
        [{ success: "false" }, of("Range")?.failureLatency ?? new Histogram()],
      ]),
      duration("etcd_mvcc_hash_duration_seconds", "Hash"),
      duration("etcd_mvcc_hash_rev_duration_seconds", "HashKV"),
      duration("etcd_disk_backend_snapshot_duration_seconds", "Snapshot"),
      duration("etcd_disk_backend_defrag_duration_seconds", "Defragment"),
      gauge(
        "etcd_disk_defrag_inflight",
        "Whether Defragment is running.",
        defragment !== undefined &&
          defragment.startedCount > defragment.successLatency.count + defragment.failureLatency.count,
      ),
      counter(
        "etcd_server_learner_promote_successes",
        "Promoted learners.",
        promote?.successLatency.count ?? 0,
      ),
      counter(
        "etcd_server_learner_promote_failures",
        "Promotions that failed.",
        refusedPromotions.map(([status, count]) => [{ Reason: GRPC_CODE_NAMES.get(status) ?? "" }, count]),
      ),
    ];
  }

  #getOrCreateCounters(path: string): MethodCounters {
    let calls = this.#countersByPath.get(path);
    if (calls === undefined) {
      const [, service = "", method = ""] = path.split("/");
      const { stream, isOmittedFromLatencyMetrics = false } = METHODS.get(path) ?? {};
      const type = stream === undefined ? "unary" : `${stream}_stream`;
      const labels = { grpc_type: type, grpc_service: service, grpc_method: method };
      // Export a counter of 0 for every gRPC status from the start. If a series first appeared with the value 1,
      // Prometheus would not see that as an increase.
      const ended = new Map(GRPC_CODE_NAMES.keys().map((status) => [status, 0]));
      calls = {
        labels,
        isOmittedFromLatencyMetrics,
        startedCount: 0,
        errorReplyCount: 0,
        serverFailureCount: 0,
        finishedCountByStatus: ended,
        successLatency: new Histogram(),
        failureLatency: new Histogram(),
        messageCounts: { sent: 0, received: 0 },
        nameIfPeerMethod: isPeerOnlyMethod(path) || path === STATUS_METHOD_PATH ? method : null,
      };
      this.#countersByPath.set(path, calls);
    }
    return calls;
  }
}
