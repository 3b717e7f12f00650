/**
 * Keeps an archive small: removes what has expired (expiry.ts), and merges small log objects (merging.ts). A round works from one
 * listing, and every step leaves an archive that restores the whole period. So an agent may die at any step, and needs no lock.
 */
import type { Logger } from "../../base/observability/logger.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import {
  catalogueOf,
  type ArchiveObject,
  type Listed,
  historyCatalogueOf,
  type HistoryCatalogue,
} from "../archive/catalogue.ts";
import type { ObjectStore } from "../objects/object-store.ts";
import { Ages, type AgentClocks } from "./ages.ts";
import { expiredObjects, outdatedNotes } from "./expiry.ts";
import { coveredLogs, mergeLogs, type Merging } from "./merging.ts";
import { ObjectChecks } from "./object-checks.ts";
import { RaftKvError } from "../../base/errors.ts";
import { noteForks } from "../archive/forks.ts";

/** Merged objects stay so long beside their copy, for readers that have listed the archive before the merge. */
const GRACE_MS = 10 * 60_000;
const DELETES_AT_ONCE = 8;
/** Under a retention lock, every delete is refused. A round stops trying after so many in a row. */
const MAX_REFUSALS = 64;

export interface UpkeepOptions {
  /** It must add the envelope. */
  readonly store: ObjectStore;
  /** The period that stays restorable. */
  readonly keepMs: number;
  readonly log: Logger;
  /** Returns whether an object of the agent's folder may be from another history. Nothing is removed in its favour. */
  readonly isForeign?: (object: ArchiveObject) => boolean;
  /** The default is the clocks of this machine. */
  readonly clock?: AgentClocks;
}

export class ArchiveUpkeep {
  readonly #options: Required<UpkeepOptions>;
  readonly #merging: Merging;
  readonly #ages: Ages;
  #refusals = 0;

  constructor(options: UpkeepOptions) {
    this.#options = {
      clock: { wallMs: () => Date.now(), steadyMs: () => performance.now() },
      isForeign: () => false,
      ...options,
    };
    const { store, log, clock, keepMs } = this.#options;
    this.#ages = new Ages(clock, keepMs);
    this.#merging = { store, checks: new ObjectChecks(store, log), full: new Set() };
  }

  /** How many damaged or unreadable objects it has met. */
  get faults(): number {
    return this.#merging.checks.faulty.size;
  }

  /**
   * Runs one round for the cluster that the agent follows. Without `merges` it uploads nothing. Resolves to the last entry that the
   * archive can restore of it; 0: none. Rejects as the store, after doing what needs no object that has failed.
   */
  async run(clusterId: string, merges: boolean, branch: number = 1): Promise<LogIndex> {
    const { store, keepMs, log } = this.#options;
    const listing = await store.list("");
    const clusters = catalogueOf(listing);
    const folder = clusters.find((each) => each.clusterId === clusterId && each.branch === branch);
    const objects = folder?.objects.filter((each) => !this.#options.isForeign(each)) ?? [];
    const own = historyCatalogueOf(clusterId, objects, folder);
    const others = clusters.filter((each) => each !== folder);

    const written = new Map(listing.map(({ name, modifiedMs }) => [name, modifiedMs]));
    const writtenMs = ({ name }: ArchiveObject): number => written.get(name) ?? Infinity;
    const { isOld, isStoredFor } = this.#ages.judge(own, [own, ...others], writtenMs);

    const { checks } = this.#merging;
    [checks.failure, this.#refusals] = [null, 0];
    const silent = others.filter((each) => each.objects.every(isOld));
    // The newest base of a folder with two histories replaces only one of them. A gap may hide a second history.
    const unforked: HistoryCatalogue[] = [];
    for (const each of silent)
      if (each.spans.length <= 1 && (await noteForks(store, each, new Map()))) unforked.push(each);
    const expired = new Set(await expiredObjects(own, unforked, isOld, checks));
    const isRemoved = await this.#deleteExpired(expired);
    if (expired.size > 0 && isRemoved) {
      const ids = new Set(Array.from(expired, (each) => each.clusterId));
      log.info("removed old objects from the archive", { objects: expired.size, clusters: [...ids].join() });
    }

    const rest = { ...own, objects: own.objects.filter((each) => !expired.has(each)) };
    const isSettled = (each: ArchiveObject): boolean => isStoredFor(each, Math.min(GRACE_MS, keepMs));
    for await (const group of coveredLogs(checks, rest, isSettled))
      if (!(await this.#delete(group)) && this.#refusals >= MAX_REFUSALS) break;
    await this.#delete(outdatedNotes(own, this.#options.clock.wallMs()));
    if (merges) await mergeLogs(this.#merging, rest);
    if (checks.failure !== null) throw checks.failure;
    return own.spans.at(-1)?.last.index ?? 0;
  }

  /** Resolves to whether all are gone. */
  async #deleteExpired(expired: Iterable<ArchiveObject>): Promise<boolean> {
    const { hash = [], base = [], log = [] } = Object.groupBy(expired, ({ kind }) => kind);
    // A hash without its base would show as a gap. But a hash that is still locked must not keep older objects.
    const areHashesGone = await this.#delete(hash);
    this.#refusals = 0;
    // If the log went before the bases, a base that is left would pass for the end of an earlier cluster.
    return (await this.#delete(base)) && (await this.#delete(log)) && areHashesGone;
  }

  /** Resolves to whether all are gone. */
  async #delete(objects: readonly Listed[]): Promise<boolean> {
    let deleted = 0;
    const remove = async ({ name }: Listed): Promise<void> => {
      try {
        await this.#options.store.delete(name);
        this.#merging.full.delete(name);
        [deleted, this.#refusals] = [deleted + 1, 0];
      } catch (error) {
        if (!(error instanceof RaftKvError)) throw error;
        this.#merging.checks.failure ??= error;
        this.#refusals += 1;
      }
    };
    for (let at = 0; at < objects.length && this.#refusals < MAX_REFUSALS; at += DELETES_AT_ONCE)
      await Promise.all(objects.slice(at, at + DELETES_AT_ONCE).map(remove));
    return deleted === objects.length;
  }
}
