import { oneOf } from "../../../base/config/value-reader.ts";
import { LOG_LEVELS } from "../../../base/observability/log-line.ts";
import { configureLogging } from "../../../base/observability/logger.ts";
import { defineCommand, booleanFlag, option } from "../../shared/command.ts";
import { retentionSecondsReader } from "../../shared/values.ts";
import {
  STANDBY_AGENT_OPTIONS,
  createFollowDependencies,
  refuseThirdClusterInEtcdctlVariables,
  SOURCE_CLUSTER_URLS_ARGUMENT,
} from "./sides.ts";
import { StandbyAgent } from "../../../standby/agent.ts";
import { reloadStandbyFromSource } from "../../../standby/loading.ts";
import { successResult } from "../../shared/result.ts";
import { memoryLimitBytes } from "../../../base/process/cgroup.ts";
import { connectionOptions } from "../../shared/connection/connection-options.ts";

/**
 * The standby's agent forces garbage collection when its RSS exceeds this size, or half its memory limit. Otherwise, the buffers that it has used
 * to load snapshots and compare keys pile up to hundreds of megabytes.
 */
const GC_THRESHOLD_RSS_BYTES = 160 * 1024 * 1024;
const MEMORY_USAGE_CHECK_INTERVAL_MS = 250;

function startPeriodicGc(): void {
  const thresholdBytes = Math.min(GC_THRESHOLD_RSS_BYTES, memoryLimitBytes() / 2);
  let collectedBytes = 0;
  setInterval(() => {
    const bytes = process.memoryUsage.rss();
    collectedBytes = Math.min(collectedBytes, bytes);
    if (bytes < Math.max(thresholdBytes, 1.05 * collectedBytes)) return;
    Bun.gc(true);
    collectedBytes = process.memoryUsage.rss();
  }, MEMORY_USAGE_CHECK_INTERVAL_MS).unref();
}

export const followRunCommand = defineCommand({
  name: "follow run",
  summary: "Keep a standby equal to a running etcd or RaftKV",
  details:
    "Makes the empty cluster at --address a standby, copies every revision of SOURCE to it, and compares both. It changes no data at the " +
    "source, limits what it asks of it, and needs the rights of root at both sides. Runs until it is stopped, or the standby has taken over. A second one waits, " +
    "and steps in when the first fails.",
  arguments: { source: SOURCE_CLUSTER_URLS_ARGUMENT },
  options: {
    "compare-every": option(
      "TIME",
      retentionSecondsReader,
      "The pause between two comparisons of all keys",
      "5m",
    ),
    reload: booleanFlag("Replace the standby's data, even if it is held or full, and exit"),
    ...STANDBY_AGENT_OPTIONS,
    "log-level": option("LEVEL", oneOf(LOG_LEVELS), "The least level that is logged", "info"),
  },
  sharedOptions: connectionOptions(10),
  examples: [
    "follow run 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 --address 10.0.1.1:9001,10.0.1.2:9001,10.0.1.3:9001",
  ],
  async run(values) {
    if (values.reload) await refuseThirdClusterInEtcdctlVariables(values);
    configureLogging(values["log-level"]);
    const parts = await createFollowDependencies(values, 1000 * values["compare-every"]);
    await (await parts.createScratchFile()).close();
    startPeriodicGc();
    if (values.reload) {
      const revision = await reloadStandbyFromSource(parts);
      return successResult(`The standby has the source's revision ${revision}. Follow it without --reload.`, {
        revision,
      });
    }
    const agent = new StandbyAgent(parts);
    // Initialize the standby before the service starts. If the cluster cannot become a standby, the command then fails
    // instead of only logging the error.
    await agent.initializeStandby();
    return {
      kind: "service",
      name: "follow",
      start: async () => ({ startupMessage: null, stopped: agent.run(), stop: () => agent.stop() }),
    };
  },
});
