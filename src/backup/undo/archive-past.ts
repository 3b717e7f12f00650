import { RaftKvError } from "../../base/errors.ts";
import { changesPage } from "../../engine/kv/history/changes-page.ts";
import type { ChangesQuery, Moment, MomentQuery } from "../../engine/kv/history/history-types.ts";
import { momentOf } from "../../engine/kv/history/moment.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";
import { complete } from "../../engine/kv/steps.ts";
import type { RevisionStore } from "../../engine/kv/store/revision-store.ts";
import { replayTo } from "../archive/archived-state.ts";
import type { ClusterCatalogue, Span } from "../archive/catalogue.ts";
import { spanBefore, type ArchivePoint } from "../archive/choice.ts";
import { markText } from "../archive/coverage-text.ts";
import type { DamagedObjects } from "../archive/log-reading.ts";
import type { ArchiveReading, Replay } from "../archive/replay.ts";
import type { ChangeBatch, KeysQuery, Past, StoredKey } from "./past.ts";

const PAGE_KEYS = 4096;
const PAGE_BYTES = 1024 * 1024;

/**
 * The revisions of one cluster in an archive. It restores a state, and reads it with the code of a member. It holds one state at a
 * time, so its methods must not be used concurrently.
 */
export class ArchivePast implements Past, AsyncDisposable {
  readonly kind = "archive";
  readonly #reading: ArchiveReading;
  readonly #cluster: ClusterCatalogue;
  readonly #first: Span;
  readonly #last: Span;
  readonly #warn: (warning: string) => void;
  readonly #damaged: DamagedObjects = new Map();
  #replay: Replay | null = null;

  /** `warn` gets what the answers lack, and the damaged objects that were avoided. Throws RaftKvError if there is no base. */
  constructor(reading: ArchiveReading, cluster: ClusterCatalogue, warn: (warning: string) => void) {
    const [first, last] = [cluster.spans[0], cluster.spans.at(-1)];
    if (first === undefined || last === undefined)
      throw new RaftKvError(
        "corruption",
        `${reading.store.location} has no base of cluster ${cluster.clusterId}`,
      );
    this.#reading = reading;
    this.#cluster = cluster;
    this.#first = first;
    this.#last = last;
    this.#warn = warn;
  }

  async moment(query: MomentQuery): Promise<Moment> {
    const { last } = this.#last;
    const nowMs = Date.now();
    if ("revision" in query ? query.revision > last.revision : query.timeMs > Math.max(nowMs, last.timeMs))
      return { outcome: "future", revision: last.revision, timeMs: last.timeMs };
    if ("revision" in query) return complete(momentOf(await this.#storeWith(query.revision), query, nowMs));
    if (query.timeMs > last.timeMs)
      this.#warn(`the archive ends at ${markText(last)}, and lacks any later write`);
    return complete(momentOf(await this.#restore({ kind: "time", ...query }), query, Infinity));
  }

  async *keys({
    range,
    revision,
    limit = Infinity,
    keysOnly,
  }: KeysQuery): AsyncGenerator<readonly StoredKey[]> {
    const at = revision ?? this.#last.last.revision;
    const store = await this.#storeWith(at);
    let [page, bytes, count]: [StoredKey[], number, number] = [[], 0, 0];
    for (const version of store.versionsAt(range, at)) {
      if (version === null) continue;
      if ((count += 1) > limit) break;
      const { key, lease, modRevision } = version;
      const value = keysOnly === true ? "" : version.value;
      bytes += key.length + value.length;
      if (page.push({ key, value, lease, modRevision }) < PAGE_KEYS && bytes < PAGE_BYTES) continue;
      yield page;
      [page, bytes] = [[], 0];
    }
    yield page;
  }

  /** Goes from base to base, so that memory never has more history than lies between two of them. */
  async *changes(query: ChangesQuery): AsyncGenerator<ChangeBatch> {
    const last = query.lastRevision ?? this.#last.last.revision;
    const stops = this.#cluster.spans.flatMap((span) =>
      [...span.bases, span.last].map(({ revision }) => revision),
    );
    let next = query.firstRevision ?? 0;
    for (const stop of stops) {
      if (stop < next || next > last) continue;
      const lastRevision = Math.min(stop, last);
      const store = await this.#storeWith(lastRevision);
      if (next > 0 && next < store.compactedRevision)
        this.#warn(`the archive has a gap: it lacks the revisions ${next} to ${store.compactedRevision - 1}`);
      const firstRevision = next === 0 ? 0 : Math.max(next, store.compactedRevision);
      let cursor = "";
      do {
        const page = complete(changesPage(store, { ...query, firstRevision, lastRevision, cursor }));
        yield page;
        ({ cursor } = page);
      } while (cursor !== "");
      next = lastRevision + 1;
    }
  }

  async leaseTtl(lease: LeaseId, revision: Revision): Promise<number | null> {
    return (await this.#storeWith(revision)).leases.get(lease)?.ttlSeconds ?? null;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#replay?.[Symbol.asyncDispose]();
    this.#replay = null;
  }

  async #storeWith(revision: Revision): Promise<RevisionStore> {
    const store = this.#replay?.machine.store;
    const isThere = store !== undefined && store.compactedRevision <= revision && revision <= store.revision;
    return isThere ? store : this.#restore({ kind: "revision", revision });
  }

  /** For a point before the archive, it restores the first base, which has the history that was not compacted by then. */
  async #restore(asked: ArchivePoint): Promise<RevisionStore> {
    const isBefore = spanBefore(this.#cluster, asked) === null;
    const point = isBefore ? ({ kind: "entry", index: this.#first.first.index } as const) : asked;
    await this[Symbol.asyncDispose]();
    const known = this.#damaged.size;
    const replay = (this.#replay = await replayTo(this.#reading, this.#cluster, point, this.#damaged));
    for (const why of [...this.#damaged.values()].slice(known))
      this.#warn(`${why}. Other objects were used instead`);
    // The compactions in the log have freed nothing.
    replay.machine.store.compact(replay.baseCompactedRevision);
    return replay.machine.store;
  }
}
