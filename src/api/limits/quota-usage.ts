/**
 * Tracks the number of keys and bytes under each prefix that has a quota. Key counts come from the index. Byte counts
 * come from one initial scan, and are then updated at every change. Followers track usage too, so that they are ready
 * to lead.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { prefixKeyRange } from "../../engine/kv/key-range.ts";
import type { UsageLimit, QuotaKind } from "../../engine/kv/limits.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { Steps } from "../../engine/kv/steps.ts";
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import { RangeIndex } from "../../engine/watch/range-index.ts";

interface PrefixUsage {
  readonly prefix: ByteString;
  bytes: number;
  /** The initial scan of the prefix, or null once it is complete. */
  initialScan: { readonly steps: Steps<void>; readonly unpin: () => void } | null;
}

export class QuotaUsage {
  readonly #machine: Pick<StateReader, "store" | "clusterInfo" | "isApplying">;
  #store: StoreReader | null = null;
  #lastSeenLimits: readonly UsageLimit[] | null = null;
  #prefixUsages: readonly PrefixUsage[] = [];
  #usagesByRange = new RangeIndex<PrefixUsage>();
  #isScanningPrefixUsage = false;

  constructor(machine: Pick<StateReader, "store" | "clusterInfo" | "isApplying">) {
    this.#machine = machine;
  }

  /**
   * Returns the number of keys or bytes in use under a prefix. For bytes, returns null if the prefix has no byte quota
   * or its initial scan is still running.
   */
  usageUnderPrefix(prefix: ByteString, quota: QuotaKind): number | null {
    const { store } = this.#machine;
    if (quota === "keys") return store.count(prefixKeyRange(prefix));
    const sum = store === this.#store ? this.#usagesByRange.get(prefixKeyRange(prefix)) : null;
    return sum?.initialScan === null ? sum.bytes : null;
  }

  /** Picks up changed quotas, and advances the initial scan that sums a prefix's bytes. Returns whether more steps are needed. */
  advancePrefixUsageScan(): boolean {
    const { store, clusterInfo, isApplying } = this.#machine;
    // Start no scan while an entry is partly applied. Both the scan and the `onResize` listener would miss the changes
    // that the entry has already made.
    if ((clusterInfo.limits !== this.#lastSeenLimits || store !== this.#store) && !isApplying)
      this.#updateTrackedPrefixes(store, clusterInfo.limits);
    if (!this.#isScanningPrefixUsage || store !== this.#store) return false;
    const sum = this.#prefixUsages.find(({ initialScan }) => initialScan !== null);
    if (sum?.initialScan?.steps.next().done === true) endUsageScan(sum);
    this.#isScanningPrefixUsage = sum !== undefined;
    return this.#isScanningPrefixUsage;
  }

  stop(): void {
    this.#updateTrackedPrefixes(this.#machine.store, []);
  }

  #updateTrackedPrefixes(store: StoreReader, limits: readonly UsageLimit[]): void {
    const kept = store === this.#store ? this.#prefixUsages : [];
    const sums = limits
      .filter(({ bytes }) => bytes !== undefined)
      .map(({ name }) => kept.find(({ prefix }) => prefix === name) ?? startUsageScan(store, name));
    for (const sum of this.#prefixUsages) if (!sums.includes(sum)) endUsageScan(sum);
    [this.#store, this.#lastSeenLimits, this.#prefixUsages] = [store, limits, sums];
    this.#isScanningPrefixUsage = sums.length > 0;
    this.#usagesByRange = new RangeIndex();
    for (const sum of sums) this.#usagesByRange.add(prefixKeyRange(sum.prefix), sum);
    const onResize = (key: ByteString, bytes: number): void =>
      this.#usagesByRange.forEachContaining(key, (sum) => (sum.bytes += bytes));
    store.onKeyValueSizeChange = sums.length === 0 ? null : onResize;
  }
}

function startUsageScan(store: StoreReader, prefix: ByteString): PrefixUsage {
  const sum: PrefixUsage = { prefix, bytes: 0, initialScan: null };
  const steps = store.visitKeysAt(
    prefixKeyRange(prefix),
    store.revision,
    false,
    store.newWorkBudget(),
    (id) => {
      sum.bytes += store.numericField(id, "keyLength") + store.numericField(id, "valueLength");
      return true;
    },
  );
  sum.initialScan = { steps, unpin: store.pin(store.revision) };
  return sum;
}

function endUsageScan(sum: PrefixUsage): void {
  sum.initialScan?.unpin();
  sum.initialScan = null;
}
