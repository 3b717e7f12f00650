import { expect } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { recordScenario } from "../../../src/sim/playback/record-scenario.ts";
import { recordSimulation } from "../../../src/sim/playback/record-simulation.ts";
import { recordedLogEntries, frameAt, type Recording } from "../../../src/sim/playback/recording.ts";
import type { ScenarioCluster } from "../../../src/sim/scenario/scenario-cluster.ts";
import { parseScenario, runScenarioLines } from "../../../src/sim/scenario/scenario.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { simulate } from "../../../src/sim/simulation.ts";
import { range } from "../../../src/sim/world/cluster.ts";
import { scenarioFiles } from "../../../src/web/playground/scenario-files.ts";
import { longTest } from "../../long-test.ts";

/** Returns the id, role and terms of the log of every running server. */
function recordedAt(recording: Recording, at: number): string {
  const running = frameAt(recording, at).servers.filter(({ role }) => role !== "down");
  return running
    .map((server) => [server.id, server.role, recordedLogEntries(recording, server).map(({ term }) => term)])
    .join(" ");
}

longTest("after each line of each scenario, the recording has the cluster's roles, logs and messages", () => {
  for (const { name, text } of scenarioFiles()) {
    const scenario = parseScenario(text);
    const { recording, script } = recordScenario(scenario);
    const lines = script.values();
    let cluster = null as ScenarioCluster | null;
    for (const { output } of runScenarioLines(scenario, (started) => (cluster = started))) {
      if (output === null) continue;
      const line = requireDefined(lines.next().value, "a line of the script");
      expect(line.output, name).toEqual(output);
      if (cluster === null) continue;
      const actual = cluster.runningServers
        .map(({ id, status, log }) => [id, status.role, log.map(({ term }) => term)])
        .join(" ");
      expect(recordedAt(recording, line.endsAt), name).toBe(actual);
      expect(frameAt(recording, line.endsAt).messages, name).toHaveLength(cluster.inFlightMessages.length);
    }
  }
});

longTest(
  "the recording of a simulated run has the servers' roles and logs before and after every change",
  () => {
    const seed = 3;
    const faults = ["kill", "partition"] as const;
    const snapshot = { everyEntries: 10, keepEntries: 3, maxChunkBytes: 4000 };
    const settings = {
      ...settingsFromSeed(seed),
      servers: 3,
      clients: 1,
      faultPhaseUs: 2_000_000,
      faults,
      snapshot,
    };
    const { recording, violation } = recordSimulation(seed, settings);
    expect(violation).toBeNull();
    const withoutMessages = { ...recording, messages: [] };
    const actual = new Map<number, string>();
    simulate({
      seed,
      settings,
      afterEachActionOrFault: ({ timeline, servers }) => {
        const states = servers.flatMap(({ id, node }) => {
          if (node === null) return [];
          const { role, firstLogIndex, lastLogIndex } = node.status();
          return [
            [id, role, range(lastLogIndex - firstLogIndex + 1).map((i) => node.termAt(firstLogIndex + i))],
          ];
        });
        actual.set(timeline.nowUs / 1000, states.join(" "));
      },
    });
    // Most steps change nothing, and comparing the logs is costly.
    const changes = [...actual].filter(([, states], at, all) =>
      [all[at - 1], all[at + 1]].some((neighbour) => neighbour?.[1] !== states),
    );
    expect(changes.length).toBeGreaterThan(100);
    expect(changes.filter(([at, states]) => recordedAt(withoutMessages, at) !== states)).toEqual([]);
    expect(recording.messages.filter(({ sentAt, endsAt }) => sentAt >= endsAt)).toEqual([]);
  },
  300_000,
);
