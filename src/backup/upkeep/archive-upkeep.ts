/**
 * Keeps an archive small: removes what has expired (expiry.ts), and merges small log objects (merging.ts). A round works from one
 * listing, and every step leaves an archive that restores the whole period. So an agent may die at any step, and needs no lock.
 */
import type { Logger } from "../../base/observability/logger.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { catalogueOf, type ArchiveObject } from "../archive/catalogue.ts";
import type { ObjectStore } from "../objects/object-store.ts";
import { expiredObjects } from "./expiry.ts";
import { coveredLogs, mergeLogs, type Merging } from "./merging.ts";
import { ObjectChecks } from "./object-checks.ts";

/** Merged objects stay so long beside their copy, for readers that have listed the archive before the merge. */
const GRACE_MS = 10 * 60_000;
const DELETES_AT_ONCE = 8;

export interface UpkeepOptions {
  /** It must add the envelope. */
  readonly store: ObjectStore;
  /** The period that stays restorable. */
  readonly keepMs: number;
  readonly log: Logger;
  /** The time of day, which may be wrong, and a time that never jumps. The default is the clocks of this machine. */
  readonly clock?: { wallMs(): number; steadyMs(): number };
}

/** The time on another machine's clock: the latest that the archive shows, and what has passed since this process first saw that. */
class WitnessedClock {
  #latestMs = 0;
  #seenAtMs = 0;

  nowMs(times: Iterable<number>, steadyMs: number): number {
    const latestMs = Iterator.from(times).reduce((most, time) => Math.max(most, time), 0);
    if (latestMs !== this.#latestMs) [this.#latestMs, this.#seenAtMs] = [latestMs, steadyMs];
    return latestMs + steadyMs - this.#seenAtMs;
  }
}

export class ArchiveUpkeep {
  readonly #options: Required<UpkeepOptions>;
  readonly #merging: Merging;
  readonly #storageClock = new WitnessedClock();
  readonly #clusterClock = new WitnessedClock();

  constructor(options: UpkeepOptions) {
    this.#options = { clock: { wallMs: () => Date.now(), steadyMs: () => performance.now() }, ...options };
    const { store, log } = options;
    this.#merging = { store, checks: new ObjectChecks(store, log), full: new Set() };
  }

  /**
   * Runs one round for the cluster that the agent follows. Without `merges` it uploads nothing. Resolves to the last entry that the
   * archive can restore of it; 0: none. Rejects as the store; the next round continues.
   */
  async run(clusterId: string, merges: boolean): Promise<LogIndex> {
    const { store, keepMs, clock, log } = this.#options;
    const listing = await store.list("");
    const clusters = catalogueOf(listing);
    const own = clusters.find((each) => each.clusterId === clusterId);
    if (own === undefined) return 0;

    const written = new Map(listing.map(({ name, modifiedMs }) => [name, modifiedMs]));
    const writtenMs = ({ name }: ArchiveObject): number => written.get(name) ?? Infinity;
    const storageMs = this.#storageClock.nowMs(own.objects.map(writtenMs), clock.steadyMs());
    const clusterMs = this.#clusterClock.nowMs(own.objects.map(timeMsOf), clock.steadyMs());
    // One clock that is right prevents an early removal: that of the agent, of the storage or of the cluster.
    const isBeforePeriod = (timeMs: number, nowMs: number): boolean =>
      timeMs === 0 || timeMs <= Math.min(nowMs, clock.wallMs()) - keepMs;
    const isOld = (each: ArchiveObject): boolean =>
      isBeforePeriod(writtenMs(each), storageMs) && isBeforePeriod(timeMsOf(each), clusterMs);

    const { checks } = this.#merging;
    const silent = clusters.filter((each) => each !== own && each.objects.every(isOld));
    const expired = new Set(await expiredObjects(own, silent, isOld, checks));
    for (const group of Map.groupBy(expired, ({ kind }) => kind === "base").values())
      await this.#delete(group);
    if (expired.size > 0) {
      const ids = new Set(Array.from(expired, (each) => each.clusterId));
      log.info("removed old objects from the archive", { objects: expired.size, clusters: [...ids].join() });
    }

    const rest = { ...own, objects: own.objects.filter((each) => !expired.has(each)) };
    const isSettled = (each: ArchiveObject): boolean =>
      writtenMs(each) <= storageMs - Math.min(GRACE_MS, keepMs);
    for await (const group of coveredLogs(checks, rest, isSettled)) await this.#delete(group);
    if (merges) await mergeLogs(this.#merging, rest);
    return own.spans.at(-1)?.last.index ?? 0;
  }

  async #delete(objects: readonly ArchiveObject[]): Promise<void> {
    for (let at = 0; at < objects.length; at += DELETES_AT_ONCE) {
      const names = objects.slice(at, at + DELETES_AT_ONCE).map(({ name }) => name);
      const deletes = names.map((name) => this.#options.store.delete(name));
      // No delete outlasts a round that fails.
      await Promise.allSettled(deletes);
      await Promise.all(deletes);
      for (const name of names) this.#merging.full.delete(name);
    }
  }
}

function timeMsOf(object: ArchiveObject): number {
  return object.kind === "hash" ? 0 : object.timeMs;
}
