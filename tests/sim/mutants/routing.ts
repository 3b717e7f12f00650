import { FORWARDS, LEASES, PARTITIONS, TRANSFERS } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

const WRITES = "src/routing/write-routing.ts";

/** Rules C1, C2, C7, C8 and F7: the way of a write from any member to the leader. */
export const routingMutants: readonly Mutant[] = [
  {
    name: "no-resend-in-new-term",
    rule: "F7",
    what: "A write that waits for the former leader is not sent to the next one.",
    file: WRITES,
    find: "this.#requeue(this.#inFlight.splice(0).flat());",
    replace: "this.#inFlight = [];",
    focus: PARTITIONS,
  },
  {
    name: "lost-forward-not-resent",
    rule: "F7",
    what: "A write whose message is lost is not sent again.",
    file: WRITES,
    find: "      this.#requeue(batch);\n    } else {",
    replace: "    } else {",
    focus: FORWARDS,
  },
  {
    name: "skipped-write-not-resent",
    rule: "C1",
    what: "A write whose entry a snapshot has replaced is not sent again.",
    file: WRITES,
    find: "if (index <= appliedIndex) this.#requeue(batch);",
    replace: ";",
    focus: {
      ...FORWARDS,
      // Snapshots of a small state are frequent.
      keys: 3,
      retryWindow: 8,
      history: { revisions: 1, bytes: 1000 },
      snapshot: { everyEntries: 1, keepEntries: 0, maxChunkBytes: 4000 },
    },
  },
  {
    name: "refusal-after-doubt",
    rule: "C8",
    what: "A write that may have taken effect is reported as refused.",
    file: "src/routing/pending-writes.ts",
    find: 'write.doubts > 0 ? { kind: "unknown" } : outcome',
    replace: "outcome",
    focus: PARTITIONS,
  },
  {
    name: "lost-forward-counts-as-unseen",
    rule: "C2",
    what: "A write whose message got no reply counts as not sent.",
    file: WRITES,
    find: 'Number(reply === "lost") * batch.length',
    replace: "0",
    focus: PARTITIONS,
  },
  {
    name: "unknown-outcome-says-leader-changed",
    rule: "C7",
    what: "A write that may still commit gets an error on which clients send it again.",
    file: "src/api/etcd/store-access.ts",
    find: 'same ids again.\n      return etcdError("request timed out");',
    replace: '\n      return etcdError("leader changed");',
    focus: PARTITIONS,
  },
  {
    name: "new-ids-on-resend",
    rule: "C1",
    what: "A write that waits for the former leader goes to the next one with other ids.",
    file: WRITES,
    find: "this.#requeue(this.#inFlight.splice(0).flat());",
    replace:
      "for (const old of this.#inFlight.splice(0).flat()) if (!old.isOver) void this.write({ ...old.command, routed: null }, old.writer).then(old.settle);",
    also: [
      { file: WRITES, find: "        twin: null,\n", replace: "        twin: null,\n        command,\n" },
    ],
    focus: TRANSFERS,
  },
  {
    name: "frontend-ids-dropped",
    rule: "C1",
    what: "A member gives its own ids to a call that a frontend may send again.",
    file: "src/api/etcd/store-access.ts",
    find: "const routed = routedCallOf(call);",
    replace: "const routed = null;",
    focus: PARTITIONS,
  },
  {
    name: "learned-commit-ignores-term",
    rule: "R4",
    what: "A member commits its own entry at the index that the leader has replied.",
    file: "src/engine/raft/raft.ts",
    find: "state.log.termAt(position.index) === position.term) state.commitTo",
    replace: "state.log.termAt(position.index) !== null) state.commitTo",
    focus: { ...PARTITIONS, clients: 12, leaseholders: 60, maxBatchEntries: 1, maxInflight: 1 },
  },
  {
    name: "abandoned-write-reported-committed",
    rule: "R4",
    what: "A leader that gives up on forwarded writes replies that they are committed.",
    file: "src/routing/leader-desk.ts",
    find: "committed: isCommitted ? last : null",
    replace: "committed: last",
    focus: PARTITIONS,
  },
  {
    name: "renewal-stays-at-member",
    rule: "W5",
    what: "A member renews a lease itself, and the leader does not learn of it.",
    file: "src/api/etcd/store-access.ts",
    find: "await this.#routing.questions.ask(path, request, asker);",
    replace: "await answerer(request, 0);",
    focus: LEASES,
  },
];
