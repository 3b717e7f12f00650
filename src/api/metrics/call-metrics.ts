import {
  counter,
  gauge,
  histogram,
  Histogram,
  monotonicMs,
  type Metric,
  type Sample,
} from "../../base/observability/metrics.ts";
import type { MessageCounts, Traffic } from "../../net/grpc/http2/stream.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { STATUS } from "../../net/grpc/status.ts";
import { isBetweenServers, METHODS, RPC } from "../../net/methods.ts";
import type { Declaration } from "../../net/declaration.ts";
import type { FinishedCalls } from "../load/finished-calls.ts";

/** The status names used in the `grpc_code` label, spelled as other gRPC servers spell them. */
const CODES: ReadonlyMap<number, string> = new Map(
  Object.entries(STATUS).map(([name, status]) => {
    if (status === STATUS.ok) return [status, "OK"];
    if (status === STATUS.cancelled) return [status, "Canceled"];
    return [status, `${name.slice(0, 1).toUpperCase()}${name.slice(1)}`];
  }),
);

export function statusName(status: number): string {
  return CODES.get(status) ?? String(status);
}

/** Statuses that mean that a valid call was not served. Other errors are the caller's mistakes or normal results. */
const UNSERVED_STATUSES: ReadonlySet<number> = new Set([
  STATUS.deadlineExceeded,
  STATUS.resourceExhausted,
  STATUS.internal,
  STATUS.unavailable,
  STATUS.dataLoss,
]);
const UNSERVED_REPLIES: ReadonlySet<string> = new Set([
  "OVERLOADED",
  "UNKNOWN_OUTCOME",
  "UNAVAILABLE",
  "NO_CLUSTER",
  "INTERNAL",
]);

/** Reads and writes are counted separately, so that many successful reads do not hide that every write fails. */
const CALL_KINDS = ["read", "write", "other"] as const;

/** Members and frontends poll each other with this call. */
const SERVER_STATUS = RPC.KeyValueStore.Status.path;

/** Call counts since the process started. The message SeriesPoint in raft.proto documents each field. */
export interface CallTotals extends Readonly<Record<"calls" | "reads" | "writes" | "errors", number>> {
  readonly latency: Histogram;
}

interface MethodCounters {
  readonly labels: Readonly<Record<string, string>>;
  readonly untimed: boolean;
  started: number;
  /** Calls of raft.proto with the status OK, and an error in their reply. */
  errorReplies: number;
  /** Calls that have ended with one of UNSERVED_STATUSES or UNSERVED_REPLIES. */
  unserved: number;
  /** The number of finished calls per status. `read` fills in the count for OK from `succeeded`. */
  readonly ended: Map<number, number>;
  readonly succeeded: Histogram;
  readonly failed: Histogram;
  readonly messages: MessageCounts;
  /** The name of the method if servers call it; null if clients do. */
  readonly peerMethod: string | null;
}

const isTimed = ({ untimed }: MethodCounters): boolean => !untimed;

function isPoll({ uncounted, isNative, rights }: Declaration): boolean {
  return uncounted === true || (isNative && rights === "open");
}

function isWrite({ frontend, name }: Declaration): boolean {
  return frontend === "write" || frontend === "queued" || name.startsWith("Put");
}

/**
 * Classifies a method for the call counters. Returns null for those left out: peer calls, status polls, and streams and
 * blocking calls, which every restart interrupts.
 */
function kindOf(path: string): (typeof CALL_KINDS)[number] | null {
  const method = METHODS.get(path);
  if (method === undefined || isBetweenServers(path) || isPoll(method)) return null;
  if (method.stream !== undefined || method.untimed === true) return null;
  if (method.format.keys === undefined) return "other";
  return isWrite(method) ? "write" : "read";
}

/** Counts the gRPC calls that a process serves. As in etcd, calls from peers contribute only to the byte counters. */
export class CallMetrics {
  /**
   * The number of failed calls that frontends have reported. It is in `totals` but not in /metrics, because frontends
   * export their own.
   */
  frontendErrors = 0;
  /** The listener for finished client calls. */
  finished: Pick<FinishedCalls, "ended"> | null = null;
  readonly #peerTrafficOf: ((method: string) => Traffic) | undefined;
  readonly #clientTraffic: Traffic = { sentBytes: 0, receivedBytes: 0 };
  readonly #byPath = new Map<string, MethodCounters>();
  readonly #nowMs: () => number;

  /** `peerTrafficOf` returns the byte counters for a method that peers call. */
  constructor(peerTrafficOf?: (method: string) => Traffic, nowMs: () => number = monotonicMs) {
    this.#nowMs = nowMs;
    this.#peerTrafficOf = peerTrafficOf;
  }

  /** Called when a call begins. Returns what to call when it has ended, with its status. */
  begin(path: string, call: ServerCall): (status: number) => void {
    const calls = this.#callsOf(path);
    calls.started += 1;
    const peerTraffic = calls.peerMethod === null ? undefined : this.#peerTrafficOf?.(calls.peerMethod);
    call.countIn(peerTraffic ?? this.#clientTraffic, calls.messages);
    const startMs = this.#nowMs();
    return (status) => {
      const ms = this.#nowMs() - startMs;
      if (status === STATUS.ok) {
        calls.succeeded.observe(ms);
        const { replyError } = call.record;
        if (replyError !== null) {
          calls.errorReplies += 1;
          if (UNSERVED_REPLIES.has(replyError)) calls.unserved += 1;
        }
      } else {
        calls.failed.observe(ms);
        if (UNSERVED_STATUSES.has(status)) calls.unserved += 1;
        calls.ended.set(status, (calls.ended.get(status) ?? 0) + 1);
      }
      if (calls.peerMethod === null) this.finished?.ended(path, call, status, ms);
    };
  }

  totals(): CallTotals {
    const totals = { calls: this.frontendErrors, reads: 0, writes: 0, errors: this.frontendErrors };
    const timed: Histogram[] = [];
    for (const [path, { succeeded, failed, errorReplies, ended, peerMethod }] of this.#byPath) {
      const method = METHODS.get(path);
      if (method === undefined || peerMethod !== null || isPoll(method)) continue;
      const isLongLived = method.stream !== undefined || method.untimed === true;
      totals.calls += succeeded.count + failed.count;
      // Cancellation is the normal end of a stream, so it does not count as an error.
      totals.errors += failed.count + errorReplies - (isLongLived ? (ended.get(STATUS.cancelled) ?? 0) : 0);
      if (method.format.keys === undefined) continue;
      totals[isWrite(method) ? "writes" : "reads"] += succeeded.count - errorReplies;
      if (!isLongLived) timed.push(succeeded, failed);
    }
    return { ...totals, latency: Histogram.sum(timed) };
  }

  read(): readonly Metric[] {
    // As in etcd, export zero counters for every etcd method, so that a failure of its very first call is visible.
    for (const { path, isNative } of METHODS.values()) if (!isNative) this.#callsOf(path);
    const all = [...this.#byPath.values()].filter(({ peerMethod }) => peerMethod === null);
    const ended = all.flatMap(({ labels, ended, succeeded }) =>
      Array.from(
        ended.set(STATUS.ok, succeeded.count),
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
        all.map(({ labels, started }) => [labels, started]),
      ),
      counter("grpc_server_handled_total", "Calls that have ended.", ended),
      ...(["received", "sent"] as const).map((way) =>
        counter(
          `grpc_server_msg_${way}_total`,
          `Messages that were ${way}.`,
          all.map(({ labels, messages }) => [labels, messages[way]]),
        ),
      ),
      histogram(
        "grpc_server_handling_seconds",
        "How long calls took.",
        all
          .filter((calls) => isTimed(calls) && calls.started > 0)
          .map(({ labels, succeeded, failed }) => [labels, Histogram.sum([succeeded, failed])]),
      ),
      counter(
        "raftkv_calls_total",
        "Finished calls of both APIs, without streams and blocking calls.",
        this.#sumByKind(({ succeeded, failed }) => succeeded.count + failed.count),
      ),
      counter(
        "raftkv_calls_failed_total",
        "The calls of raftkv_calls_total that were valid, but not served.",
        this.#sumByKind(({ unserved }) => unserved),
      ),
      ...this.#etcdMetrics(all.filter(({ labels }) => labels["grpc_service"]?.startsWith("raft.") === false)),
    ];
  }

  #sumByKind(countOf: (calls: MethodCounters) => number): readonly Sample<number>[] {
    return CALL_KINDS.map((kind) => {
      const ofKind = this.#byPath.entries().filter(([path]) => kindOf(path) === kind);
      return [{ kind }, ofKind.reduce((sum, [, calls]) => sum + countOf(calls), 0)];
    });
  }

  /** Returns the etcd_* metrics that are derived from the call counters. */
  #etcdMetrics(all: readonly MethodCounters[]): readonly Metric[] {
    const of = (method: string): MethodCounters | undefined =>
      all.find(({ labels }) => labels["grpc_method"] === method);
    const duration = (name: string, method: string): Metric =>
      histogram(name, `How long ${method} takes.`, of(method)?.succeeded ?? new Histogram());
    const unary = all.filter(({ labels }) => labels["grpc_type"] === "unary");
    const started = (calls: readonly MethodCounters[]): number =>
      calls.reduce((sum, each) => sum + each.started, 0);
    const durations = unary.filter(isTimed).flatMap(({ labels, succeeded, failed }) => {
      const type = labels["grpc_method"] === "Compact" ? "Compaction" : (labels["grpc_method"] ?? "");
      return [succeeded, failed].map(
        (value) => [{ success: String(value === succeeded), type }, value] as const,
      );
    });
    const [defragment, promote] = [of("Defragment"), of("MemberPromote")];
    const refusedPromotions = [...(promote?.ended ?? [])].filter(([status]) => status !== STATUS.ok);
    return [
      counter("etcd_server_client_requests_total", "Calls of clients.", [
        [{ client_api_version: "unknown", type: "unary" }, started(unary)],
        [{ client_api_version: "unknown", type: "stream" }, started(all) - started(unary)],
      ]),
      histogram(
        "etcd_server_request_duration_seconds",
        "How long calls of clients take.",
        durations.filter(([, { count }]) => count > 0),
      ),
      histogram("etcd_server_range_duration_seconds", "How long Range takes.", [
        [{ success: "true" }, of("Range")?.succeeded ?? new Histogram()],
        [{ success: "false" }, of("Range")?.failed ?? new Histogram()],
      ]),
      duration("etcd_mvcc_hash_duration_seconds", "Hash"),
      duration("etcd_mvcc_hash_rev_duration_seconds", "HashKV"),
      duration("etcd_disk_backend_snapshot_duration_seconds", "Snapshot"),
      duration("etcd_disk_backend_defrag_duration_seconds", "Defragment"),
      gauge(
        "etcd_disk_defrag_inflight",
        "Whether Defragment is running.",
        defragment !== undefined && defragment.started > defragment.succeeded.count + defragment.failed.count,
      ),
      counter("etcd_server_learner_promote_successes", "Promoted learners.", promote?.succeeded.count ?? 0),
      counter(
        "etcd_server_learner_promote_failures",
        "Promotions that failed.",
        refusedPromotions.map(([status, count]) => [{ Reason: CODES.get(status) ?? "" }, count]),
      ),
    ];
  }

  #callsOf(path: string): MethodCounters {
    let calls = this.#byPath.get(path);
    if (calls === undefined) {
      const [, service = "", method = ""] = path.split("/");
      const { stream, untimed = false } = METHODS.get(path) ?? {};
      const type = stream === undefined ? "unary" : `${stream}_stream`;
      const labels = { grpc_type: type, grpc_service: service, grpc_method: method };
      // Every status begins at zero, because Prometheus sees no increase in the first sample of a series.
      const ended = new Map(CODES.keys().map((status) => [status, 0]));
      calls = {
        labels,
        untimed,
        started: 0,
        errorReplies: 0,
        unserved: 0,
        ended,
        succeeded: new Histogram(),
        failed: new Histogram(),
        messages: { sent: 0, received: 0 },
        peerMethod: isBetweenServers(path) || path === SERVER_STATUS ? method : null,
      };
      this.#byPath.set(path, calls);
    }
    return calls;
  }
}
