import { oneOf } from "../../../base/config/value-reader.ts";
import { LOG_LEVELS } from "../../../base/observability/log-line.ts";
import { configureLogging } from "../../../base/observability/logger.ts";
import { connectionOptions } from "../../shared/client-command.ts";
import { command, flag, option } from "../../shared/command.ts";
import { retention } from "../../shared/values.ts";
import { COPY_OPTIONS, followParts, SOURCE } from "./sides.ts";

export const followRunCommand = command({
  name: "follow run",
  summary: "Keep a standby equal to a running etcd or RaftKV",
  details:
    "Makes the empty cluster at --address a standby, copies every revision of SOURCE to it, and compares both. It only reads from the " +
    "source, and needs the rights of root at both sides. Runs until it is stopped, or the standby has taken over. A second one waits, " +
    "and steps in when the first fails.",
  arguments: { source: SOURCE },
  options: {
    "compare-every": option("TIME", retention, "The pause between two comparisons of all keys", "5m"),
    reload: flag(
      "Replace the standby's data once, even if the source is empty or unrelated. Never put it into a service's unit",
    ),
    ...COPY_OPTIONS,
    "log-level": option("LEVEL", oneOf(LOG_LEVELS), "The least level that is logged", "info"),
  },
  sharedOptions: connectionOptions(10),
  examples: [
    "follow run 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 --address 10.0.1.1:2379,10.0.1.2:2379,10.0.1.3:2379",
  ],
  async run(values) {
    configureLogging(values["log-level"]);
    const parts = await followParts(values, 1000 * values["compare-every"]);
    await (await parts.createScratch()).close();
    const { Agent } = await import("../../../standby/agent.ts");
    const agent = new Agent(parts, values.reload);
    // A refusal is an error of the command, not an event in the log.
    await agent.begin();
    return {
      kind: "service",
      name: "follow",
      start: async () => ({ announcement: null, stopped: agent.run(), stop: () => agent.stop() }),
    };
  },
});
