/** The parts of a simulated server that end with its process. */
import type { Node } from "../../engine/node/node.ts";
import type { Storage } from "../../engine/storage/storage.ts";
import type { BoundedQueues } from "../checks/bounded-queues.ts";
import type { ObservedMachine } from "../checks/observers.ts";
import type { SimProcess } from "./process.ts";
import type { SimServices } from "./services.ts";

/** The time within which a server accepts a read: a few turns of the event loop. */
const READ_ACCEPT_US = 1000;

/** What runs in the process of a server. */
export interface RunningSimServer {
  readonly kind: "running";
  readonly process: SimProcess;
  readonly node: Node;
  readonly storage: Storage;
  readonly machine: ObservedMachine;
  readonly queues: BoundedQueues;
  readonly services: SimServices;
  readonly pendingClients: Set<PendingClient>;
  /** SIGTERM has arrived. */
  stopping: boolean;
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
    if (call !== "get" || (!isApplying && sinceUs + READ_ACCEPT_US < untilUs)) count += 1;
  }
  return count;
}
