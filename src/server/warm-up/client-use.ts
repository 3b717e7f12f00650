import type { FinishedCalls } from "../../api/load/finished-calls.ts";
import type { Node } from "../../engine/node/node.ts";

/** More than the checks with which a start is awaited. */
const CALLS_IN_USE = 32;
/** So many writes during a restart and its warm-up show a busy cluster, whose commits may wait for this member. */
const BUSY_WRITES = 100;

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

  /** Forgets the writes of the replayed log, which say nothing about the present load. */
  replayed(): void {
    this.#writes = 0;
  }

  /** Whether other work would delay clients. Their calls then get the code compiled. */
  get isBusy(): boolean {
    return this.#calls >= CALLS_IN_USE || this.#writes >= BUSY_WRITES;
  }
}
