import type { Node } from "../../engine/node/node.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { check } from "./violation.ts";

/** One server never offers a state older than one that it has offered before, in any process and with any disk (P12). */
export class ServedStates {
  #servedIndex: LogIndex = 0;

  /** Something ran in the server. */
  stepped(node: Node | null): void {
    if (node === null || !node.hasResumed) return;
    check("Recovery", node.appliedIndex >= this.#servedIndex, () => {
      return `server ${node.status().id} has served entry ${this.#servedIndex}, and now serves the state after ${node.appliedIndex}`;
    });
    this.#servedIndex = node.appliedIndex;
  }
}
