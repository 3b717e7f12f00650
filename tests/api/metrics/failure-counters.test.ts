/** Prometheus sees no increase in the first sample of a series, so a counter must exist before its first failure. */
import { expect, test } from "bun:test";
import { collectHealthProbeMetrics, healthEndpointHandlersByPath } from "../../../src/api/http/probes.ts";
import { CallMetrics } from "../../../src/api/metrics/call-metrics.ts";
import { collectProcessMetrics, type Metric } from "../../../src/base/observability/metrics.ts";
import { CallRecord } from "../../../src/net/grpc/server/call-record.ts";
import type { ServerCall } from "../../../src/net/grpc/server/server-call.ts";
import { STATUS } from "../../../src/net/grpc/status.ts";
import { RPC } from "../../../src/net/methods.ts";

function valuesOf(metrics: readonly Metric[], name: string, labels: object = {}): readonly unknown[] {
  const { samples = [] } = metrics.find((metric) => metric.name === name) ?? {};
  return samples.filter(([own]) => Bun.deepMatch(labels, own)).map(([, value]) => value);
}

function finish(metrics: CallMetrics, path: string, status: number, replyError: string | null = null): void {
  const record = Object.assign(new CallRecord(), { replyError });
  metrics.begin(path, {
    record,
    header: () => null,
    attachTrafficCounters: () => {},
  } as unknown as ServerCall)(status);
}

test.each([
  [
    RPC.KV.Put.path,
    STATUS.unavailable,
    "grpc_server_handled_total",
    { grpc_method: "Put", grpc_code: "Unavailable" },
  ],
  [
    RPC.Watch.Watch.path,
    STATUS.unauthenticated,
    "grpc_server_handled_total",
    { grpc_service: "etcdserverpb.Watch", grpc_code: "Unauthenticated" },
  ],
  [
    RPC.Cluster.MemberPromote.path,
    STATUS.failedPrecondition,
    "etcd_server_learner_promote_failures",
    { Reason: "FailedPrecondition" },
  ],
  [RPC.KV.Range.path, STATUS.deadlineExceeded, "raftkv_calls_failed_total", { kind: "read" }],
])("the first failure of %s with status %d raises %s from zero", (path, status, name, labels) => {
  const metrics = new CallMetrics();
  expect(valuesOf(metrics.collect(), name, labels)).toEqual([0]);
  finish(metrics, path, status);
  expect(valuesOf(metrics.collect(), name, labels)).toEqual([1]);
});

test("an error in a reply is a failed call, but a redirection, a caller's mistake or the end of a stream is not", () => {
  const metrics = new CallMetrics();
  finish(metrics, RPC.KeyValueStore.Put.path, STATUS.ok, "NOT_LEADER");
  finish(metrics, RPC.KV.Put.path, STATUS.permissionDenied);
  finish(metrics, RPC.Watch.Watch.path, STATUS.unavailable);
  finish(metrics, RPC.Lock.Lock.path, STATUS.deadlineExceeded);
  expect(valuesOf(metrics.collect(), "raftkv_calls_failed_total")).toEqual([0, 0, 0]);
  finish(metrics, RPC.FrontEnd.Put.path, STATUS.ok, "UNKNOWN_OUTCOME");
  expect(valuesOf(metrics.collect(), "raftkv_calls_failed_total", { kind: "write" })).toEqual([1]);
  expect(valuesOf(metrics.collect(), "raftkv_calls_total", { kind: "write" })).toEqual([3]);
});

test("a health check has a counter of errors before it has run", () => {
  healthEndpointHandlersByPath({ problems: () => [] });
  expect(
    valuesOf(collectHealthProbeMetrics(), "etcd_server_healthchecks_total", {
      name: "write",
      status: "error",
    }),
  ).toHaveLength(1);
});

test("the start time of the process is constant, because rules take each change for a restart", () => {
  const times = Array.from({ length: 10 }, () =>
    valuesOf(collectProcessMetrics(), "process_start_time_seconds"),
  );
  expect(new Set(times.flat()).size).toBe(1);
});
