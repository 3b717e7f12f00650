import type { SimulationSettings } from "../../../src/sim/settings.ts";
import type { Mutant } from "./mutant.ts";

/** Every kind of operation at one server, in small steps and leaves. */
const OPERATIONS: Partial<SimulationSettings> = {
  servers: 1,
  clients: 1,
  thinkTimeUs: 100_000,
  faults: [],
  faultPhaseUs: 3_000_000,
  upgradeAtUs: 0,
  store: { segmentBytes: 300, chunkBytes: 64, stepKeys: 1 },
  leafKeys: 3,
  stepUs: 1000,
  rangeClients: 3,
  targeted: ["compactUnderReaders", "compactUnderReaders"],
};

const LONG_LEASES: Partial<SimulationSettings> = {
  ...OPERATIONS,
  rangeClients: 0,
  leaseholders: 1,
  leaseSpeed: 20,
  targeted: ["serveWaitingClients"],
};

/** Bugs that show only with an unusual option, or when a client meets other work at the server. */
export const operationMutants: readonly Mutant[] = [
  {
    name: "place-of-value-kept",
    seed: 21,
    rule: "G4",
    what: "A comparison of many values keeps their places, while their segment is collected.",
    file: "src/engine/kv/store/stored-version.ts",
    find: "this.#tables = tables;",
    replace: "this.#tables = tables;\n    this.readValue = tables.segments.readerOf(id);",
    also: [
      {
        file: "src/engine/kv/store/segment-set.ts",
        find: "  readValue(id: VersionId,",
        replace: `  readerOf(id) {
    const [segment, versions] = [this.#segmentOf(id), this.#versions];
    const place = [versions.get(id, LENGTH), versions.get(id, OFFSET), versions.checksum(id)];
    return (target, at) => segment.readValue(target, at, ...place);
  }
  readValue(id: VersionId,`,
      },
    ],
    focus: OPERATIONS,
  },
  {
    name: "split-leaf-miscounted",
    seed: 1357,
    rule: "G9",
    what: "Both halves of a leaf are taken to have as many keys.",
    file: "src/engine/kv/store/index/key-index.ts",
    find: "live, (this.#liveCounts[number] as number) - live)",
    replace: "live, live)",
    focus: OPERATIONS,
  },
  {
    name: "old-revision-not-pinned",
    seed: 10,
    rule: "G4",
    what: "A read of an old revision pins the present one.",
    file: "src/api/etcd/kv/kv-service.ts",
    find: "Math.min(revision, oldestRevisionOf(operation))",
    replace: "revision",
    focus: OPERATIONS,
  },
  {
    name: "untold-changes-not-pinned",
    seed: 2,
    rule: "W7",
    what: "Changes are freed while the hub is still telling earlier ones.",
    file: "src/engine/watch/watch-hub.ts",
    find: "unpin = store.pin(revision);",
    replace: "unpin = store.pin(Infinity);",
    // The hub reads a freed change.
    caughtBy: "undefined is not an object",
    focus: OPERATIONS,
  },
  {
    name: "renewal-waits-for-long-write",
    seed: 2,
    rule: "W5",
    what: "A lease ends while its renewals wait for a write to be applied.",
    file: "src/api/etcd/lease/lease-service.ts",
    find: "answer, { urgency })",
    replace: "answer)",
    focus: LONG_LEASES,
  },
  {
    name: "inherited-time-not-undone",
    seed: 3,
    rule: "W5",
    what: "A renewal leaves the time that an earlier leader has saved.",
    file: "src/engine/lease/lease-times.ts",
    find: "const proposed = Number(lease.remainingSeconds !== null);",
    replace: "const proposed = 0;",
    focus: LONG_LEASES,
  },
  {
    name: "expiry-ends-next-lease",
    seed: 2,
    rule: "W5",
    what: "The expiry of a lease revokes a newer one with the same id.",
    file: "src/engine/lease/lease-clock.ts",
    find: "if (revoked.has(time.lease.id)) {",
    replace: "if (false) {",
    focus: LONG_LEASES,
  },
];
