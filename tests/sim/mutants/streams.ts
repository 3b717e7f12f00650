import type { Mutant } from "./mutant.ts";

/** Bugs in code that only long or busy streams reach. They have no focus, so ordinary seeds must find them. */
export const streamMutants: readonly Mutant[] = [
  {
    name: "batch-shares-first-ttl",
    seed: 5,
    rule: "W5",
    violates: "Leases",
    what: "All renewals of a batch get the TTL of the first one.",
    file: "src/api/etcd/lease/renewal-batcher.ts",
    find: "return answer(times[at] ?? 0);",
    replace: "return answer(times[0] ?? 0);",
  },
  {
    name: "connection-window-leaks",
    seed: 7,
    rule: "R12",
    violates: "Convergence",
    what: "A connection's window gets back only half of the bytes that were received.",
    file: "src/net/grpc/http2/receive-window.ts",
    find: "this.sendWindowUpdate(0, fullBytes - this.#remainingWindowBytes);",
    replace:
      "this.sendWindowUpdate(0, Math.ceil((fullBytes - this.#remainingWindowBytes) / (byteLength > 0 ? 2 : 1)));",
  },
  {
    name: "fragments-counted-singly",
    seed: 1,
    rule: "W10",
    violates: "Watches",
    what: "A frontend that resumes a watch within a revision skips only the events of the last fragment.",
    file: "src/frontend/relayed-watches.ts",
    find: "(isSameRevision ? watch.eventsDeliveredInRevision : 0)",
    replace: "0",
  },
  {
    name: "cancelled-call-keeps-slot",
    seed: 5,
    rule: "I3",
    violates: "Quiet means empty",
    what: "A call that is cancelled while its answer is sent keeps its slot of the gate.",
    file: "src/net/grpc/http2/stream.ts",
    find: "if (!this.isHandlerRunning || this.workSlot?.isGranted === false) this.releaseWorkSlot();",
    replace: "if (this.workSlot?.isGranted === false) this.releaseWorkSlot();",
    caughtBy: "slots of the gate",
  },
  {
    name: "released-slot-stays-listed",
    seed: 2,
    rule: "I3",
    violates: "Quiet means empty",
    what: "The gate keeps a slot in its list after the slot was released.",
    file: "src/net/grpc/gate.ts",
    find: "gate.grantedSlots.delete(this);",
    replace: "",
  },
];
