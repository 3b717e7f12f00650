import { PLAIN, targeting, TRANSFERS } from "./focus.ts";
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
  {
    name: "resent-delete-runs-again",
    seed: 2,
    rule: "C1",
    violates: "Applied once",
    what: "A Delete with the request id of an earlier one deletes its key again.",
    file: "src/engine/kv/retries/retry-window.ts",
    find: "if (this.#lastWriteByRequestId.get(name)?.fingerprint === fingerprint) return true;",
    replace:
      'if (this.#lastWriteByRequestId.get(name)?.fingerprint === fingerprint) return write.kind !== "operation";',
    focus: { ...PLAIN, ...targeting("resendWrites") },
  },
  {
    name: "dropped-answer-forgets-call",
    seed: 3,
    rule: "C1",
    violates: "Applied once",
    what: "A call whose answer is dropped to save memory is no longer recognised.",
    file: "src/engine/kv/retries/remembered-calls.ts",
    find: "return this.#fifoNodesByCall.get(routerId, routerCall)?.value;",
    replace:
      "const call = this.#fifoNodesByCall.get(routerId, routerCall)?.value; return call?.revisionOfDroppedResponse === undefined ? call : undefined;",
    focus: { ...PLAIN, ...targeting("resendWrites"), retryWindow: 8 },
  },
  {
    name: "resumed-watch-skips-too-much",
    seed: 1,
    rule: "W10",
    violates: "Watches",
    what: "A frontend that resumes a watch within a revision drops all further events of that watch.",
    file: "src/frontend/relayed-watches.ts",
    find: "watch.duplicateEventsToSkip -= repeated;",
    replace: "watch.duplicateEventsToSkip = Infinity;",
    caughtBy: "misses events after the leader was killed between two fragments",
    focus: { ...PLAIN, ...targeting("killLeaderBetweenFragments") },
  },
];
