/** What the probes ask of a running server. */
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { pause, type Clock } from "../../engine/node/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import type { HealthSource } from "./probes.ts";

/** A read is repeated for so long, so that a change of leaders fails no probe. */
const READ_MS = 5000;
const RETRY_MS = 50;

const TIMED_OUT = "etcdserver: request timed out";

export function memberHealth(node: Node, machine: KvStateMachine, clock: Clock): HealthSource {
  const hasLeader = (): boolean => node.status().leaderId !== null;
  const read = async (endMs: number): Promise<string | null> => {
    for (; clock.nowMs() < endMs; await pause(clock, RETRY_MS)) {
      const { kind } = await node.read();
      if (kind === "ready") return null;
      if (kind === "stopping") return "etcdserver: server stopped";
    }
    return TIMED_OUT;
  };
  return {
    hasLeader,
    read() {
      const late = Promise.withResolvers<string>();
      const timer = clock.setTimer(READ_MS, () => late.resolve(TIMED_OUT));
      return Promise.race([read(clock.nowMs() + READ_MS), late.promise]).finally(() => timer.cancel());
    },
    isBehind: () => !node.hasResumed,
    isLearner() {
      const { id, configuration } = node.status();
      // A server that waits to be added has no vote either.
      return !configuration.some((member) => member.id === id && member.voter);
    },
    isOutOfSpace: () => machine.clusterInfo.isOutOfSpace,
    isCorrupt: () => machine.clusterInfo.isCorrupt,
    stall: () => node.stall,
  };
}
