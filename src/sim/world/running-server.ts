/** The in-memory state of a simulated server, which is lost when its process exits. */
import type { Node } from "../../engine/node/node.ts";
import type { Storage } from "../../engine/storage/storage.ts";
import type { PeerTrafficChecker } from "../checks/bounded-queues.ts";
import type { ObservedStateMachine } from "../checks/observers.ts";
import type { SimProcess } from "./process.ts";
import type { SimServices } from "./services.ts";

/** The longest delay between a read's arrival and the server starting to process it. It spans a few turns of the event loop. */
const MAX_DELAY_BEFORE_READ_STARTS_US = 1000;

export interface RunningSimServer {
  readonly kind: "running";
  readonly process: SimProcess;
  readonly node: Node;
  readonly storage: Storage;
  readonly machine: ObservedStateMachine;
  readonly peerTrafficChecker: PeerTrafficChecker;
  readonly services: SimServices;
  readonly pendingClientCalls: Set<PendingClientCall>;
  /** Whether the server has received SIGTERM. */
  isStopping: boolean;
}

export interface PendingClientCall {
  readonly kind: "put" | "get" | "change";
  readonly sinceUs: number;
}

/**
 * Counts the unanswered client calls that the server accepted as leader. Writes always count. A read counts only if
 * both conditions hold:
 * - It was accepted before the time `untilUs - MAX_DELAY_BEFORE_READ_STARTS_US`.
 * - The server has applied all committed entries, so the read cannot be waiting for them.
 */
export function countUnansweredClientCalls(
  { node, pendingClientCalls }: RunningSimServer,
  untilUs: number,
): number {
  if (pendingClientCalls.size === 0) return 0;
  const isApplying = node.appliedIndex < node.status().commitIndex;
  let count = 0;
  for (const { kind, sinceUs } of pendingClientCalls) {
    if (kind !== "get" || (!isApplying && sinceUs + MAX_DELAY_BEFORE_READ_STARTS_US < untilUs)) count += 1;
  }
  return count;
}
