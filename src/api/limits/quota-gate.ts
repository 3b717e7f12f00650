/**
 * Enforces quotas at the leader, before writes enter the log. Only the leader knows all in-flight writes, so only it
 * can keep concurrent writes within a quota.
 *
 *   refused   the write would exceed a quota, judging by the applied state
 *   later     it would exceed the quota only together with in-flight writes; the forwarding member retries it
 *   admitted  otherwise; the write is in flight until the leader has applied it
 *
 * Example: the quota is 100 keys, 97 exist, and in-flight writes may add 2. A write of 1 new key is admitted, a write
 * of 3 is retried later, and a write of 4 is refused.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { decodeCommand } from "../../engine/kv/commands/command-codec.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import {
  isInRange,
  onlyKeyOf,
  prefixKeyRange,
  singleKeyRange,
  type KeyRange,
} from "../../engine/kv/key-range.ts";
import { QUOTA_KINDS, type UsageLimit, type QuotaKind } from "../../engine/kv/limits.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { Node } from "../../engine/node/node.ts";
import { RangeIndex } from "../../engine/watch/range-index.ts";
import type { ProposalQuotaGate, ReleaseQuota } from "../../routing/writes/forward-handler.ts";
import { QUOTA_ERROR_MEANING_RETRY_LATER } from "../../routing/writes/leader-link.ts";
import { describeLimitTarget, type LimitViolationTracker } from "./limit-tally.ts";
import type { QuotaUsage } from "./quota-usage.ts";
import {
  quotaUsageAddedByPuts,
  effectIfAppliedNow,
  netQuotaUsageChange,
  writeEffectOfAllTxnBranches,
  type WriteEffect,
  type QuotaUsageDelta,
  growthIfAllKeysNew,
} from "./write-effect.ts";

export interface QuotaGateDependencies {
  readonly node: Pick<Node, "status" | "termAt" | "appliedIndex">;
  readonly machine: Pick<StateReader, "store" | "clusterInfo" | "isApplying" | "isDuplicate">;
  readonly usage: Pick<QuotaUsage, "usageUnderPrefix">;
  readonly limitViolationTracker: Pick<LimitViolationTracker, "recordViolation">;
}

type QuotaVerdict = "admitted" | "later" | "refused";

export class QuotaGate implements ProposalQuotaGate {
  readonly #dependencies: QuotaGateDependencies;
  #lastSeenLimits: readonly UsageLimit[] = [];
  #limitsWithQuotas = new RangeIndex<UsageLimit>();
  readonly #inFlightWrites = new Set<WriteEffect>();
  /**
   * A cache of the keys and bytes that in-flight writes may add under each quota. Cleared when a write ends or the
   * store changes.
   */
  readonly #reservedUsageByLimit = new Map<UsageLimit, QuotaUsageDelta>();
  #revisionOfReservedUsageCache = 0;

  constructor(parts: QuotaGateDependencies) {
    this.#dependencies = parts;
    declarePendingWork("writes that reserve a quota", () => this.#inFlightWrites.size);
  }

  get hasAnyQuota(): boolean {
    const { limits } = this.#dependencies.machine.clusterInfo;
    if (limits !== this.#lastSeenLimits) {
      this.#lastSeenLimits = limits;
      this.#limitsWithQuotas = new RangeIndex();
      for (const limit of limits)
        if (QUOTA_KINDS.some((quota) => limit[quota] !== undefined))
          this.#limitsWithQuotas.add(prefixKeyRange(limit.name), limit);
    }
    return !this.#limitsWithQuotas.isEmpty;
  }

  reserveQuotaOrRefuse(bytes: Buffer): ReleaseQuota | string {
    const command = decodeCommand(bytes);
    const effect = writeEffectOfAllTxnBranches(command);
    const limits = this.#limitsOfWrittenKeys(effect);
    const refusal =
      limits.length === 0 ? null : this.#checkQuotasAndGetRefusalReason(command, effect, limits);
    if (refusal !== null) return refusal;
    this.#inFlightWrites.add(effect);
    for (const limit of limits) {
      const reserved = this.#reservedUsageByLimit.get(limit);
      if (reserved !== undefined)
        quotaUsageAddedByPuts(
          this.#dependencies.machine.store,
          limit.name,
          effect.writtenBytesByKey,
          reserved,
        );
    }
    return () => {
      this.#inFlightWrites.delete(effect);
      this.#reservedUsageByLimit.clear();
    };
  }

  /** Returns longer prefixes first, so that an error names the most specific quota. */
  #limitsOfWrittenKeys({ writtenBytesByKey }: WriteEffect): readonly UsageLimit[] {
    const found = new Set<UsageLimit>();
    for (const key of writtenBytesByKey.keys())
      this.#limitsWithQuotas.forEachContaining(key, (limit) => found.add(limit));
    return [...found].toSorted((a, b) => (a.name < b.name ? 1 : -1));
  }

  #checkQuotasAndGetRefusalReason(
    command: Command,
    possible: WriteEffect,
    limits: readonly UsageLimit[],
  ): string | null {
    const { machine, usage, limitViolationTracker } = this.#dependencies;
    const verdicts = limits.flatMap((limit) =>
      QUOTA_KINDS.filter((quota) => limit[quota] !== undefined).map((quota) => ({
        limit,
        quota,
        verdict: this.#checkQuota(command, possible, limit, quota),
      })),
    );
    // Always admit a retry of an applied write: the state machine only returns the first attempt's result.
    if (verdicts.every(({ verdict }) => verdict === "admitted") || machine.isDuplicate(command)) return null;
    const exceeded = verdicts.filter(({ verdict }) => verdict === "refused");
    const enforced = exceeded.find(({ limit }) => !limit.isDryRun);
    if (
      enforced === undefined &&
      verdicts.some(({ limit, verdict }) => verdict === "later" && !limit.isDryRun)
    )
      return QUOTA_ERROR_MEANING_RETRY_LATER;
    for (const { limit, quota } of exceeded) limitViolationTracker.recordViolation(limit, quota);
    if (enforced === undefined) return null;
    const { limit, quota } = enforced;
    const added = netQuotaUsageChange(
      machine.store,
      limit.name,
      effectIfAppliedNow(machine.store, command, possible),
    )[quota];
    return `quota exceeded: the limit for ${describeLimitTarget(limit)} is ${limit[quota]} ${quota}, and ${usage.usageUnderPrefix(limit.name, quota)} are in use. The write would add ${added}. Delete keys, or change it with "raftkv limit set"`;
  }

  #checkQuota(command: Command, possible: WriteEffect, limit: UsageLimit, quota: QuotaKind): QuotaVerdict {
    const { node, machine, usage } = this.#dependencies;
    const { store } = machine;
    // A new leader cannot judge the usage until it has applied the entries of earlier terms.
    if (node.termAt(node.appliedIndex) !== node.status().currentTerm) return "later";
    const most = quotaUsageAddedByPuts(store, limit.name, possible.writtenBytesByKey)[quota];
    // A put that overwrites a key normally needs no more quota. The exception arises while an entry is partly applied:
    // 1. The entry deletes the key, which frees quota. The store still shows the key.
    // 2. An in-flight write takes the freed quota.
    // 3. This put looks like an overwrite, but creates the key again and exceeds the quota.
    const mayBeSpent = machine.isApplying && this.#usageReservedByInFlightWrites(limit)[quota] > 0;
    if (most === 0 && !mayBeSpent)
      return this.#mayReuseFreedQuota(possible, limit, quota) ? "later" : "admitted";
    const used = usage.usageUnderPrefix(limit.name, quota);
    if (used === null) return "later";
    const remainingQuota = (limit[quota] ?? Infinity) - used;
    // A partly applied entry may have deleted keys. `used` already excludes these keys, but the store still shows them.
    // A put of one of them would look like an overwrite, although it adds usage. So count every put as a new key.
    if (machine.isApplying)
      return growthIfAllKeysNew(limit.name, [possible, ...this.#inFlightWrites])[quota] <= remainingQuota
        ? "admitted"
        : "later";
    const unreserved = remainingQuota - this.#usageReservedByInFlightWrites(limit)[quota];
    if (most <= unreserved) return "admitted";
    const likely = effectIfAppliedNow(store, command, possible);
    const growth = netQuotaUsageChange(store, limit.name, likely)[quota];
    if (growth > 0 && growth > remainingQuota) return "refused";
    // A dry-run limit must not delay a write, so it returns "refused" instead of "later". In a dry run, a refusal is
    // only counted and logged.
    if (growth > 0 && growth > unreserved) return limit.isDryRun ? "refused" : "later";
    // The write fits the quota only if two predictions hold: which branch it takes, and how much space it frees. Retry
    // later if an in-flight write changes a key on which these predictions depend.
    const relied = [
      ...possible.comparedRanges,
      ...likely.deletedRanges,
      ...likely.writtenBytesByKey.keys().map(singleKeyRange),
    ];
    return relied.some((range) => this.#hasInFlightWrite(range)) ? "later" : "admitted";
  }

  /**
   * An in-flight write may fit the quota only because it also shrinks or deletes a key. Returns whether the new write
   * might take that freed space back by putting the key again.
   */
  #mayReuseFreedQuota({ writtenBytesByKey }: WriteEffect, limit: UsageLimit, quota: QuotaKind): boolean {
    const reserved = this.#usageReservedByInFlightWrites(limit)[quota];
    if (reserved === 0) return false;
    const remainingQuota =
      (limit[quota] ?? Infinity) - (this.#dependencies.usage.usageUnderPrefix(limit.name, quota) ?? 0);
    return (
      reserved > remainingQuota &&
      writtenBytesByKey.keys().some((key) => this.#hasInFlightWrite(singleKeyRange(key)))
    );
  }

  #usageReservedByInFlightWrites(limit: UsageLimit): QuotaUsageDelta {
    const { store } = this.#dependencies.machine;
    if (store.revision !== this.#revisionOfReservedUsageCache) this.#reservedUsageByLimit.clear();
    this.#revisionOfReservedUsageCache = store.revision;
    const known = this.#reservedUsageByLimit.get(limit);
    if (known !== undefined) return known;
    const largest: WriteEffect["writtenBytesByKey"] = new Map();
    for (const { writtenBytesByKey } of this.#inFlightWrites)
      for (const [key, bytes] of writtenBytesByKey)
        if (key.startsWith(limit.name)) largest.set(key, Math.max(bytes, largest.get(key) ?? 0));
    const reserved = quotaUsageAddedByPuts(store, limit.name, largest);
    this.#reservedUsageByLimit.set(limit, reserved);
    return reserved;
  }

  #hasInFlightWrite(range: KeyRange): boolean {
    const only = onlyKeyOf(range);
    return this.#inFlightWrites
      .values()
      .some(
        ({ writtenBytesByKey, deletedRanges }) =>
          (only === null
            ? writtenBytesByKey.keys().some((key) => isInRange(key, range))
            : writtenBytesByKey.has(only)) ||
          deletedRanges.some((each) => isInRange(each.start, range) || isInRange(range.start, each)),
      );
  }
}
