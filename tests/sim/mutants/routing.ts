import { TRANSFERS } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

const WRITES = "src/routing/writes/write-routing.ts";

/** Rules C1, C2, C7, C8 and F7: the way of a write from any member to the leader. */
export const routingMutants: readonly Mutant[] = [
  {
    name: "new-ids-on-resend",
    seed: 6,
    rule: "C1",
    violates: "Applied once",
    what: "A write that waits for the former leader goes to the next one with other ids.",
    file: WRITES,
    find: "this.#requeue(this.#inFlightBatches.splice(0).flat());",
    replace:
      "for (const old of this.#inFlightBatches.splice(0).flat()) if (!old.isSettled) void this.write({ ...decodeCommand(old.bytes), routed: null }, old.writer).then(old.settle);",
    also: [
      {
        file: WRITES,
        find: "      earlierDuplicate: null,\n",
        replace: "      earlierDuplicate: null,\n      command,\n",
      },
    ],
    focus: TRANSFERS,
  },
  {
    name: "lost-forward-counts-as-refused",
    seed: 7,
    rule: "C2",
    violates: "Applied once",
    what: "A write whose Forward message got no reply is reported as never proposed.",
    file: WRITES,
    find: 'Number(reply === "lost") * batch.length',
    replace: "0",
  },
];
