/**
 * Logs slow client calls, or all client calls at the debug level. Log lines contain keys, but never values, passwords
 * or tokens.
 */
import { bytesToJson } from "../../base/json-bytes.ts";
import type { Config } from "../../base/config/config.ts";
import type { LogFields } from "../../base/observability/log-line.ts";
import { isDebugLogged, type Logger } from "../../base/observability/logger.ts";
import { SlowLog } from "../../base/observability/slow-log.ts";
import type { Clock } from "../../base/clock.ts";
import { methodPathsWhere, RPC } from "../../net/methods.ts";
import { MAX_EAGER_ENCODE_BYTES } from "../etcd/long-result.ts";
import { statusName } from "../metrics/call-metrics.ts";
import type { FinishedCallListener, FinishedCall } from "./finished-calls.ts";
import { isSendingLargeResponse, setResponseSentListener } from "./long-answers.ts";
import type { CallRecord } from "../../net/grpc/server/call-record.ts";

/**
 * Methods that block by design, and are never logged as slow. The frontend's Status method is one of them, because it
 * waits for members that are down.
 */
const METHOD_PATHS_EXPECTED_TO_BE_SLOW = methodPathsWhere(
  ({ isOmittedFromLatencyMetrics }, path) =>
    isOmittedFromLatencyMetrics === true || path === RPC.FrontEnd.Status.path,
);
/** Normally only unary calls are logged as slow. RangeStream is the exception, because this stream should finish quickly. */
const RANGE_STREAM_PATH = RPC.KV.RangeStream.path;

/** Returns the listener for `FinishedCallPublisher`. `clock` must be the one that has timed the calls. */
export function createCallLogger(
  log: Pick<Logger, "debug" | "warn">,
  { callMs, applyMs }: Config["slowCallThresholds"],
  clock: Pick<Clock, "nowMs">,
  isDebug: boolean = isDebugLogged(),
): FinishedCallListener {
  const slowLog = new SlowLog(log, "slow call");
  const leastMs = isDebug ? 0 : Math.min(callMs, applyMs);

  /** Logs a call if it was slow or debug logging is on. `describe` is called synchronously or not at all. */
  const logCall = (
    times: LatencyBreakdown,
    mayBeSlow: boolean,
    hasKeys: boolean,
    describe: () => LogFields,
  ): void => {
    const { tookMs, limitMs = 0, storeMs = 0 } = times;
    const fields = (): LogFields => ({ ...describe(), ...roundedLatencyFields(times) });
    const isSlow = mayBeSlow && (tookMs - limitMs >= callMs || (hasKeys && storeMs >= applyMs));
    if (isSlow) slowLog.add(tookMs, fields);
    // Slow calls get a debug line too, because the slow log omits individual calls when there are many.
    if (isDebug) log.debug("call", fields());
  };

  const examine = (finished: FinishedCall, isLong: boolean): void => {
    const { kind, elapsedMs, call } = finished;
    if (kind === "request")
      return isDebug ? log.debug("request on a stream", callLogFields(finished)) : undefined;
    const { methodPath } = finished;
    const mayBeSlow =
      (call.isUnary && !METHOD_PATHS_EXPECTED_TO_BE_SLOW.has(methodPath)) || methodPath === RANGE_STREAM_PATH;
    if (!mayBeSlow && !isDebug) return;
    const endMs = clock.nowMs();
    const times = breakDownLatency(call.record, elapsedMs, endMs);
    const hasKeys = finished.keyOperations().length > 0;
    if (!isLong) return logCall(times, mayBeSlow, hasKeys, () => callLogFields(finished));
    const description = callLogFields(finished);
    setResponseSentListener(call, () => {
      const sendMs = clock.nowMs() - endMs;
      logCall({ ...times, tookMs: elapsedMs + sendMs, sendMs }, mayBeSlow, hasKeys, () => description);
    });
  };

  return (finished) => {
    const isLong = finished.bytesOut > MAX_EAGER_ENCODE_BYTES && isSendingLargeResponse(finished.call);
    if ((finished.elapsedMs >= leastMs || isLong) && finished.kind !== "events") examine(finished, isLong);
  };
}

/**
 * Returns a function that logs slow applies. Unlike the slow-call log, it also covers members that did not receive the
 * client's call.
 */
export function createSlowApplyLogger(
  log: Pick<Logger, "warn">,
  { applyMs }: Config["slowCallThresholds"],
): (operation: string, tookMs: number) => void {
  const slowLog = new SlowLog(log, "slow apply");
  const add = (operation: string, tookMs: number): void =>
    slowLog.add(tookMs, () => ({ operation, ...roundedLatencyFields({ tookMs }) }));
  return (operation, tookMs) => {
    if (tookMs >= applyMs) add(operation, tookMs);
  };
}

/**
 * A breakdown of a call's duration. If the call reached the store, the parts add up to `tookMs`. If it did not, the
 * breakdown is incomplete: it has only `tookMs`, and possibly `limitMs`.
 */
interface LatencyBreakdown {
  readonly tookMs: number;
  /** Time spent receiving the request, plus the time that the call waited for the event loop. */
  readonly queueMs?: number;
  /** Time spent waiting for a rate limit. It does not count towards the slow-call threshold. */
  readonly limitMs?: number;
  /** Time until a write was committed and applied, or the leader confirmed a read. */
  readonly raftMs?: number;
  /** Time spent reading the store and building the response. */
  readonly storeMs?: number;
  /** Time spent reading and sending the values of a long response, at the client's pace. */
  readonly sendMs?: number;
}

function breakDownLatency(
  { raftWaitBeganAtMs, raftWaitEndedAtMs, rateLimitedPeriod: held }: CallRecord,
  tookMs: number,
  endMs: number,
): LatencyBreakdown {
  const limitMs = held === null ? 0 : (held.endedMs ?? endMs) - held.beganMs;
  const delay = limitMs > 0 ? { limitMs } : {};
  if (raftWaitBeganAtMs === 0) return { tookMs, ...delay };
  const raftEndMs = raftWaitEndedAtMs < raftWaitBeganAtMs ? endMs : raftWaitEndedAtMs;
  return {
    tookMs,
    queueMs: Math.max(0, tookMs - limitMs - (endMs - raftWaitBeganAtMs)),
    ...delay,
    raftMs: raftEndMs - raftWaitBeganAtMs,
    storeMs: endMs - raftEndMs,
  };
}

function roundedLatencyFields(times: LatencyBreakdown): LogFields {
  return Object.fromEntries(Object.entries(times).map(([name, ms]) => [name, Math.round(10 * ms) / 10]));
}

/** Returns a call's log fields. If it has several operations, only the first one's key is included. */
function callLogFields(finished: FinishedCall): LogFields {
  const { methodPath, call, status, bytesIn, bytesOut } = finished;
  const { address, port, user } = finished.client();
  const uses = finished.keyOperations();
  const [first] = uses;
  return {
    client: port === 0 ? address : `${address.includes(":") ? `[${address}]` : address}:${port}`,
    ...(user === "" ? {} : { user: bytesToJson(user) }),
    method: methodPath,
    ...(first === undefined ? {} : { key: bytesToJson(first.key) }),
    ...(first?.rangeEnd ? { rangeEnd: bytesToJson(first.rangeEnd) } : {}),
    ...(uses.length > 1 ? { operations: uses.length } : {}),
    status: call.record.replyError ?? statusName(status),
    bytesIn,
    bytesOut,
  };
}
