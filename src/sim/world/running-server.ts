/** The parts of a simulated server that end with its process. */
import type { Node } from "../../engine/node/node.ts";
import type { Storage } from "../../engine/storage/storage.ts";
import type { PeerTrafficChecker } from "../checks/bounded-queues.ts";
import type { ObservedStateMachine } from "../checks/observers.ts";
import type { SimProcess } from "./process.ts";
import type { SimServices } from "./services.ts";

/** The time within which a server accepts a read: a few turns of the event loop. */
const MAX_READ_ACCEPT_DELAY_US = 1000;

/** What runs in the process of a server. */
export interface RunningSimServer {
  readonly kind: "running";
  readonly process: SimProcess;
  readonly node: Node;
  readonly storage: Storage;
  readonly machine: ObservedStateMachine;
  readonly queues: PeerTrafficChecker;
  readonly services: SimServices;
  readonly pendingClients: Set<PendingClient>;
  /** SIGTERM has arrived. */
  isStopping: boolean;
}

export interface PendingClient {
  readonly call: "put" | "get" | "change";
  readonly sinceUs: number;
}

/**
 * Counts the unanswered client calls that the server accepted as leader. A read counts only if it was accepted before
 * `untilUs`, and is not just waiting for committed entries to be applied.
 */
export function countPendingClients({ node, pendingClients }: RunningSimServer, untilUs: number): number {
  if (pendingClients.size === 0) return 0;
  const isApplying = node.appliedIndex < node.status().commitIndex;
  let count = 0;
  for (const { call, sinceUs } of pendingClients) {
    if (call !== "get" || (!isApplying && sinceUs + MAX_READ_ACCEPT_DELAY_US < untilUs)) count += 1;
  }
  return count;
}
