/** Checks that a limit refuses only the calls that it covers, and that no write exceeds a quota (rules Q1, Q2). */
import { prefixKeyRange } from "../../../../engine/kv/key-range.ts";
import { QUOTA_KINDS, type UsageLimit, type QuotaKind } from "../../../../engine/kv/limits.ts";
import type { LogIndex, Term } from "../../../../engine/raft/entry.ts";
import { GrpcError } from "../../../../net/grpc/status.ts";
import { check } from "../../../checks/violation.ts";
import { flattenTxnOperations } from "../../../model/evaluation.ts";
import { rangeContains } from "../../../model/key-history.ts";
import type { AppliedCommandWithState, ModelSnapshot, StoreModel } from "../../../model/store-model.ts";
import type { SimCluster } from "../../cluster.ts";
import type { SimEtcdRequest } from "../etcd-messages.ts";
import { requiredRights } from "./required-rights.ts";
import { writeEffectOfAllTxnBranches } from "../../../../api/limits/write-effect.ts";
import type { TenantCall } from "./tenant-call.ts";

const QUOTA_ERROR_PATTERN =
  /prefix "(.*)" is (\d+) (keys|bytes), and (\S+) are in use. The write would add (-?\d+)/;
const RATE_ERROR_PATTERN = /limit of (\d+) (.*) per second for the (\w+) "(.*)" has delayed/;
const RATE_LIMIT_FIELD_BY_RESOURCE = {
  writes: "writesPerSecond",
  reads: "readsPerSecond",
  "written bytes": "writeBytesPerSecond",
  "read bytes": "readBytesPerSecond",
} as const;

export function quotaUsageAt(
  { history }: StoreModel,
  prefix: string,
  quota: QuotaKind,
  revision: number,
): number {
  const pairs = history.keyValuesInRangeAt(prefixKeyRange(prefix), revision);
  return quota === "keys"
    ? pairs.length
    : pairs.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
}

export class LimitChecker {
  readonly #cluster: SimCluster;
  readonly #model: StoreModel;
  /**
   * For each limit, the log position after which it must be enforced. When this checker first sees that the leader has
   * applied a limit, it records the end of the leader's log. Entries up to that position may have been proposed without
   * a quota check.
   */
  readonly #enforcementStartByLimit = new Map<
    UsageLimit,
    { readonly term: Term; readonly index: LogIndex }
  >();

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
    this.#model = cluster.checks.stateMachineChecker.model;
  }

  /**
   * Records the quotas in force before a call. Returns a function that checks the call's response and log entries
   * against the limits.
   */
  createCheckForCall(
    request: SimEtcdRequest,
    call: TenantCall,
  ): (answer: unknown, callEntries: readonly AppliedCommandWithState[]) => void {
    const model = this.#model;
    const leaders = this.#cluster.servers.flatMap(({ node }) =>
      node?.status().role === "leader" ? [node] : [],
    );
    const index = Math.min(model.currentState.index, ...leaders.map(({ appliedIndex }) => appliedIndex));
    const { currentTerm: term = 0, lastLogIndex = Infinity } = leaders[0]?.status() ?? {};
    const enforced = model.statesFrom(index)[0].limits.filter((limit) => {
      if (this.#enforcementStartByLimit.get(limit)?.term !== term)
        this.#enforcementStartByLimit.set(limit, { term, index: lastLogIndex });
      return !limit.isDryRun && index >= (this.#enforcementStartByLimit.get(limit)?.index ?? Infinity);
    });
    return (answer, callEntries) => {
      const modelStates = model.statesFrom(index);
      for (const entry of callEntries.filter(
        (each) => this.#cluster.checks.committedLog.termAt(each.index) === term,
      ))
        for (const limit of enforced)
          if (entry.limits.includes(limit)) this.#checkWithinQuota(limit, entry, modelStates);
      if (!(answer instanceof GrpcError) || !/quota exceeded|has delayed/.test(answer.message)) return;
      const { message } = answer;
      const isJustified = message.includes("quota")
        ? modelStates.some((point) => this.#isQuotaRefusalJustified(message, request, point))
        : model
            .statesFrom(call.oldestServableIndex)
            .some((point) => isRateRefusalJustified(message, request, call, point));
      check(
        "Limits",
        isJustified && callEntries.length === 0,
        () => `${request.method} is wrongly refused: ${message}`,
      );
    };
  }

  /**
   * Checks that an accepted write keeps the prefix within its quota. If the prefix was already over the quota, the
   * write must not increase its usage.
   */
  #checkWithinQuota(
    limit: UsageLimit,
    entry: AppliedCommandWithState,
    modelStates: readonly ModelSnapshot[],
  ): void {
    if (this.#dependsOnPutThatBypassedQuota(entry, modelStates[0]?.index ?? 0)) return;
    for (const quota of QUOTA_KINDS) {
      const used = ({ revision }: ModelSnapshot): number =>
        quotaUsageAt(this.#model, limit.name, quota, revision);
      const after = used(entry);
      const fits =
        after <= (limit[quota] ?? Infinity) ||
        modelStates.some((point) => point.index < entry.index && used(point) >= after);
      check(
        "Limits",
        fits,
        () => `entry ${entry.index} brings ${limit.name} to ${after} of ${limit[quota]} ${quota}`,
      );
    }
  }

  /**
   * Returns whether the entry's transaction compares a key that was written by a Put that bypassed the leader's quota
   * check. Only Puts with `after < index < entry.index` count. The simulator bypasses the check when it proposes a Put
   * directly, which real clients cannot do.
   */
  #dependsOnPutThatBypassedQuota(entry: AppliedCommandWithState, after: LogIndex): boolean {
    const { comparedRanges } = writeEffectOfAllTxnBranches(entry.command);
    return this.#model.appliedEntries.some(
      ({ index, command }) =>
        after < index &&
        index < entry.index &&
        command.kind === "put" &&
        command.author === undefined &&
        comparedRanges.some((range) => rangeContains(range, command.key)),
    );
  }

  #isQuotaRefusalJustified(
    message: string,
    { operation }: SimEtcdRequest,
    { limits, revision }: ModelSnapshot,
  ): boolean {
    const [, prefix = "", most, unit, used, added] = QUOTA_ERROR_PATTERN.exec(message) ?? [];
    const quota = unit === "keys" ? "keys" : "bytes";
    // Add up the puts of both transaction branches, because the leader may count both against the quota.
    let growth = 0;
    for (const put of operation === undefined ? [] : flattenTxnOperations(operation)) {
      if (put.kind !== "put" || put.value === null || !put.key.startsWith(prefix)) continue;
      const former = this.#model.history.versionAt(put.key, revision);
      const bytes = put.value.length - (former?.value.length ?? -put.key.length);
      growth += quota === "keys" ? Number(former === null) : Math.max(0, bytes);
    }
    return (
      limits.some((limit) => limit.name === prefix && limit[quota] === Number(most) && !limit.isDryRun) &&
      Number(used) === quotaUsageAt(this.#model, prefix, quota, revision) &&
      Number(added) > Math.max(0, Number(most) - Number(used)) &&
      Number(added) <= growth
    );
  }
}

function isRateRefusalJustified(
  message: string,
  asked: SimEtcdRequest,
  { loginSession }: TenantCall,
  { limits }: ModelSnapshot,
): boolean {
  const [, most, unit = "", scope, name = ""] = RATE_ERROR_PATTERN.exec(message) ?? [];
  const rate = RATE_LIMIT_FIELD_BY_RESOURCE[unit as keyof typeof RATE_LIMIT_FIELD_BY_RESOURCE];
  const ranges = requiredRights(asked).flatMap((right) =>
    "range" in right && (right.kind === "write") === rate.startsWith("write") ? [right.range] : [],
  );
  const isCovered =
    scope === "user"
      ? name === loginSession?.user
      : ranges.some((range) => range.start.startsWith(name) || rangeContains(range, name));
  return (
    isCovered &&
    limits.some((limit) => limit.name === name && limit[rate] === Number(most) && !limit.isDryRun)
  );
}
