import { targeting } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

const TENANTS = {
  ...targeting("reachLimits"),
  tenants: 3,
  historians: 1,
  upgradeAtUs: 0,
  clockDrift: 0,
  hasSmallThresholds: true,
};

/** Rights, limits, and reads of the past. */
export const tenantMutants: readonly Mutant[] = [
  {
    name: "local-read-unchecked",
    seed: 1357,
    rule: "C10",
    what: "A serializable read needs no rights.",
    file: "src/api/etcd/store-access.ts",
    find: "call.record.waitEndedMs;\n    this.#rights.check(call, needs);",
    replace: "call.record.waitEndedMs;",
    focus: TENANTS,
  },
  {
    name: "write-only-sees-history",
    rule: "H4",
    what: "A right to write shows the history of the keys.",
    file: "src/auth/rights.ts",
    find: 'each.access !== "write" && ',
    replace: "",
    focus: TENANTS,
  },
  {
    name: "watch-outlives-rights",
    rule: "C10",
    what: "A watch goes on after its right was revoked.",
    file: "src/api/etcd/watch/watch-service.ts",
    find: "if (refusal === null) continue;",
    replace: "continue;",
    focus: TENANTS,
  },
  {
    name: "deletion-frees-no-quota",
    rule: "Q1",
    what: "A deleted value still counts for its quota.",
    file: "src/engine/kv/store/writing/deletions.ts",
    find: '"keyLength") - valueLength',
    replace: '"keyLength")',
    focus: TENANTS,
  },
  {
    name: "quota-ignores-txn-failure",
    seed: 1357,
    rule: "Q2",
    what: "The second branch of a transaction passes every quota.",
    file: "src/api/limits/write-effect.ts",
    find: "[...operation.success, ...operation.failure]",
    replace: "operation.success",
    focus: TENANTS,
  },
  {
    name: "write-bytes-without-value",
    rule: "Q3",
    what: "A rate of written bytes counts only keys.",
    file: "src/api/limits/request-cost.ts",
    find: ": key.length + value.length;",
    replace: ": key.length;",
    focus: TENANTS,
  },
  {
    name: "landmark-too-old",
    rule: "W3",
    what: "A read of an old revision starts at a landmark before it.",
    file: "src/engine/kv/store/index/skip-pointers.ts",
    find: "known?.[at + 1]",
    replace: "known?.[at - 1]",
    focus: TENANTS,
  },
  {
    name: "feed-mark-of-later-entry",
    rule: "K1",
    what: "A batch of the log feed has the revision of a later entry.",
    file: "src/engine/node/feed/log-feed.ts",
    find: "entries.at(-1)?.index === mark.index ? mark : null",
    replace: "mark",
    focus: TENANTS,
  },
];
