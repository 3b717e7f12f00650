import type { FinishedCalls } from "../../api/load/finished-calls.ts";
import type { Node } from "../../engine/node/node.ts";

/** More than the checks with which a start is awaited. */
const CALLS_IN_USE = 32;

/** Notices when clients begin to use a member. */
export class ClientUse {
  #calls = 0;
  #writes = 0;

  /** `onBegun` is called at the first write in the cluster, and when this member has answered many calls. */
  constructor(node: Pick<Node, "observe">, finished: Pick<FinishedCalls, "listen">, onBegun: () => void) {
    finished.listen(() => {
      if (++this.#calls === CALLS_IN_USE) onBegun();
    });
    node.observe({
      applied: () => {
        if (++this.#writes === 1) onBegun();
      },
    });
  }

  /** Whether other work would delay clients. Their calls then get the code compiled. */
  get isBusy(): boolean {
    return this.#calls >= CALLS_IN_USE;
  }
}
