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
];
