/** Describes simulation settings as text, and computes the difference between two sets of settings. */
import {
  isResizingRun,
  enabledNetworkFaults,
  enabledSiteFaults,
  isPlacementRun,
  type SimulationSettings,
} from "./settings.ts";
import { pluralize } from "../base/format.ts";

/** Returns a human-readable summary: sizes first, then the faults. */
export function describeSettings(settings: SimulationSettings): readonly string[] {
  if (settings.lifecycle !== null) {
    if (isPlacementRun(settings)) return [`a cluster of ${settings.servers} with slow and pausing machines`];
    if (enabledSiteFaults(settings).length > 0)
      return [`a cluster of ${settings.servers} at three sites`, `faults: ${settings.lifecycle.join(", ")}`];
    const faults = ["outages", ...settings.lifecycle].join(", ");
    if (isResizingRun(settings))
      return [`a StatefulSet of up to ${settings.servers} pods`, `faults: ${faults}`];
    if (enabledNetworkFaults(settings).length > 0)
      return [`a cluster of ${settings.servers} with host names`, `faults: ${faults}`];
    return [`the lifecycle of a single member, and of a cluster of ${settings.servers}`, `faults: ${faults}`];
  }
  const { servers, spares, clients, keys, thinkTimeUs, batchShare, clockDrift } = settings;
  const { maxBatchEntries, maxInflight, maxSegmentBytes } = settings;
  const cluster =
    spares === 0 ? pluralize(servers, "server") : `${pluralize(servers, "server")} and ${spares} spare`;
  const { watchers, leaseholders, historians, administrators, rangeClients, store } = settings;
  const others = `${pluralize(watchers, "watcher")}, ${pluralize(leaseholders, "client")} with leases, ${pluralize(historians, "reader")} of old revisions, ${pluralize(administrators, "administrator")}, ${pluralize(rangeClients, "client")} of ranges, ${pluralize(settings.contenders, "client")} of locks, ${pluralize(settings.tenants, "tenant")}`;
  const batches = batchShare === 0 ? "" : `, ${formatPercent(batchShare)} of the writes are batches`;
  return [
    `${cluster}, ${pluralize(clients, "client")}, ${pluralize(keys, "key")}`,
    `load: each client pauses for about ${formatMicrosecondsAsMs(thinkTimeUs)} between operations${batches}`,
    `also: ${others}`,
    describeNetwork(settings),
    describeDisk(settings),
    describeFaults(settings),
    ...(settings.targeted === null ? [] : [`targeted faults: ${settings.targeted.join(", ") || "none"}`]),
    clockDrift === 0 ? "clocks: exact" : `clocks: up to ${formatPercent(clockDrift)} too fast or too slow`,
    `log: up to ${pluralize(maxBatchEntries, "entry", "entries")} per message, ${pluralize(maxInflight, "message")} in flight, segments of ${maxSegmentBytes} bytes`,
    `store: segments of ${store.segmentBytes} bytes, written in chunks of ${store.chunkBytes}, steps of ${pluralize(store.stepKeys, "key")}, leaves of ${settings.leafKeys} keys${settings.hasSmallThresholds ? ", small thresholds" : ""}`,
    ...(settings.tinyBudgetBytes === null ? [] : [`memory: a budget of ${settings.tinyBudgetBytes} bytes`]),
    describeSnapshots(settings),
    describeFrontends(settings),
  ];
}

function describeNetwork({ network }: SimulationSettings): string {
  const { latencyMinUs, latencyMaxUs, loss, duplication, delay, delayMaxUs, holdBack, lateCalls } = network;
  const faults = [
    loss > 0 ? `${formatPercent(loss)} lost` : null,
    duplication > 0 ? `${formatPercent(duplication)} duplicated` : null,
    delay > 0 ? `${formatPercent(delay)} delayed by up to ${formatMicrosecondsAsMs(delayMaxUs)}` : null,
    holdBack > 0 ? `${formatPercent(holdBack)} of those at cut links arrive later` : null,
    lateCalls > 0 ? "connections stall" : null,
  ].filter((fault) => fault !== null);
  const latency = `${formatMicrosecondsAsMs(latencyMinUs)} to ${formatMicrosecondsAsMs(latencyMaxUs)}`;
  return `network: ${[latency, ...(faults.length === 0 ? ["nothing lost"] : faults)].join(", ")}`;
}

function describeDisk({ disk }: SimulationSettings): string {
  const { latencyMinUs, latencyMaxUs, fsyncError, slow, slowMaxUs } = disk;
  const faults = [
    fsyncError > 0 ? `${formatPercent(fsyncError)} of fsyncs fail` : null,
    slow > 0 ? `${formatPercent(slow)} of operations take up to ${formatMicrosecondsAsMs(slowMaxUs)}` : null,
  ].filter((fault) => fault !== null);
  const latency = `${formatMicrosecondsAsMs(latencyMinUs)} to ${formatMicrosecondsAsMs(latencyMaxUs)}`;
  return `disk: ${[latency, ...(faults.length === 0 ? ["no errors"] : faults)].join(", ")}`;
}

function describeFaults({ faults, faultEveryUs, faultsAtOnce, faultPhaseUs }: SimulationSettings): string {
  const kinds =
    faults.length === 0
      ? "none"
      : `about every ${formatMicrosecondsAsMs(faultEveryUs)} ${faultsAtOnce} of ${faults.join(", ")}`;
  return `random faults, for ${faultPhaseUs / 1e6} s: ${kinds}`;
}

function describeSnapshots({
  snapshot: { everyEntries, keepEntries, maxChunkBytes },
}: SimulationSettings): string {
  if (everyEntries === 0) return "snapshots: none";
  const kept = `${pluralize(keepEntries, "entry", "entries")} kept in the log`;
  return `snapshots: one every ${everyEntries} entries, ${kept}, sent in chunks of ${maxChunkBytes} bytes`;
}

function describeFrontends({ frontends, frontendRestart, retryWindow }: SimulationSettings): string {
  const restarts =
    frontendRestart > 0 ? `, restarted before ${formatPercent(frontendRestart)} of the calls` : "";
  return `${pluralize(frontends, "frontend")}${restarts}; servers remember ${pluralize(retryWindow, "call")}`;
}

function formatMicrosecondsAsMs(us: number): string {
  return `${us / 1000} ms`;
}

/** Rounds to a hundredth of a percent: 0.0005 is "0.05 %". */
function formatPercent(share: number): string {
  return `${Math.round(share * 10_000) / 100} %`;
}

/** Returns the fields of `settings` that differ from `other`. Nested objects are compared field by field. */
export function settingsDifference(settings: object, other: object): Readonly<Record<string, unknown>> {
  const others = new Map<string, unknown>(Object.entries(other));
  const different = Object.entries(settings).flatMap(([name, field]: [string, unknown]) => {
    const otherField = others.get(name);
    if (JSON.stringify(field) === JSON.stringify(otherField)) return [];
    const grouped = isNestedObject(field) && isNestedObject(otherField);
    return [[name, grouped ? settingsDifference(field, otherField) : field]];
  });
  return Object.fromEntries(different);
}

function isNestedObject(field: unknown): field is object {
  return typeof field === "object" && field !== null && !Array.isArray(field);
}
