import type { Node } from "../../engine/node/node.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { check } from "./violation.ts";

/** Checks that a server never serves an older state than before, even after a restart or with a new disk (rule P12). */
export class MonotonicStateChecker {
  highestServedIndex: LogIndex = 0;

  /** Called after each event of the server. */
  checkAfterEvent(node: Node | null): void {
    if (node === null || !node.hasCaughtUpAfterRestart) return;
    check("Recovery", node.appliedIndex >= this.highestServedIndex, () => {
      return `server ${node.status().id} has served entry ${this.highestServedIndex}, and now serves the state after ${node.appliedIndex}`;
    });
    this.highestServedIndex = node.appliedIndex;
  }
}
