/**
 * Creates the Raft node, request routing, the storage quota and automatic compaction. A starting member does this after
 * it has opened its files. The simulator runs the same code.
 */
import type { Config } from "../base/config/config.ts";
import type { KvStateMachine } from "../engine/kv/state-machine.ts";
import type { NodeDependencies } from "../engine/node/node-parts.ts";
import { StoreCapacity } from "../engine/node/maintenance/capacity.ts";
import { Compactor } from "../engine/node/maintenance/compactor.ts";
import { Node } from "../engine/node/node.ts";
import type { RoutingDependencies } from "../routing/writes/write-routing.ts";
import { createRouting, type Routing } from "../routing/writes/routing.ts";

/** How long a write that exceeds the storage quota waits for the NOSPACE alarm to be committed. */
const ALARM_COMMIT_TIMEOUT_MS = 2000;

export interface EngineDependencies extends Omit<NodeDependencies, "history" | "onApplied"> {
  readonly config: Pick<Config, "history" | "retention" | "space">;
  /** Returns the connection to whichever member leads. */
  readonly leaderLink: RoutingDependencies["link"];
  readonly routerId: number;
}

export interface Engine {
  readonly node: Node;
  readonly machine: KvStateMachine;
  readonly capacity: StoreCapacity;
  readonly routing: Routing;
  /** Calls `listener` whenever the state machine has changed. Listeners run in the order in which they were added. */
  readonly addAppliedListener: (listener: () => void) => void;
  /** Starts the timers, which run until the node stops. Before this call, the node only replays its log and answers requests. */
  readonly start: () => void;
}

export function createEngine({ config, leaderLink, routerId, ...parts }: EngineDependencies): Engine {
  const { machine, clock, limits, raftOptions } = parts;
  const capacity = new StoreCapacity(raftOptions.id, machine, config, {
    propose: (command): Promise<unknown> =>
      routing.writeRouting.write(command, {
        deadlineMs: clock.nowMs() + ALARM_COMMIT_TIMEOUT_MS,
        hasPermission: () => true,
      }),
    freeCompactedVersions: (): Promise<void> =>
      node.maintenance.storeMaintenance.slowReaderEvictor.freeCompactedVersions(),
  });
  const compactor = new Compactor(machine, config, capacity);
  const listeners: (() => void)[] = [];
  const node: Node = new Node({
    ...parts,
    runId: routerId,
    history: compactor,
    onApplied: () => {
      for (const listener of listeners) listener();
    },
  });
  const routing = createRouting({ node, clock, link: leaderLink, routerId, limits });
  return {
    node,
    machine,
    capacity,
    routing,
    addAppliedListener: (listener) => void listeners.push(listener),
    start() {
      node.start();
      compactor.start(node, clock);
    },
  };
}
