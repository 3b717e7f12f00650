/**
 * The backup of one cluster into its folder. These tasks run beside each other, so that a large base delays no entry:
 *
 *   read     the log, into a bounded queue (log-reader.ts)
 *   upload   the queue (log-queue.ts)
 *   tend     the folder: find where it ends, and add bases and hashes
 *   tidy     the archive: remove old objects, and merge small ones (../upkeep/)
 *   report   to all members what is archived
 *
 * Each object is complete by itself, and the listing says where to continue. So the agent has no state to lose.
 */
import { defined } from "../../base/assert.ts";
import { isDamage, nullIfExpected, RaftKvError } from "../../base/errors.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { Clock } from "../../engine/node/clock.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { readClusterCatalogue, writeBase, writeHash } from "../archive/archive-objects.ts";
import { sizesSinceBase, type Span } from "../archive/catalogue.ts";
import { ChunkReader } from "../objects/chunk-reader.ts";
import { MissingKey } from "../objects/encryption.ts";
import type { ObjectStore } from "../objects/object-store.ts";
import { ArchiveUpkeep } from "../upkeep/archive-upkeep.ts";
import { baseChunks } from "./base-download.ts";
import { LogQueue } from "./log-queue.ts";
import { LogReader } from "./log-reader.ts";
import type { Source, Sources } from "./sources.ts";
import { Trouble } from "./trouble.ts";
import { Waits } from "./waits.ts";

const REPORT_EVERY_MS = 250;
const REPORT_TIMEOUT_MS = 1000;
/** A member syncs its segments for a base, and visits every key for a hash. */
const LONG_CALL_MS = 600_000;
/** No base is due for less log than this, however small the data is. */
const MIN_LOG_BYTES = 1024 * 1024;
const TIDY_PAUSE_MS = 120_000;
/** How long a base or a hash waits for the reader to find a follower. */
const FOLLOWER_MS = 300;
/** While writes arrive, the folder is listed at least so often, which finds objects that were deleted. */
const LIST_EVERY_MS = 600_000;
/** While writes arrive, a hash is stored so often, unless hashing would take more than HASH_SHARE of a member's time. */
const HASH_EVERY_MS = 60_000;
const HASH_SHARE = 1 / 200;
const LAST_HASH_MS = 1000;
/** An agent that stops gives up a cluster that has not served for so long. */
const SILENCE_MS = 1000;

export interface AgentParts {
  readonly store: ObjectStore;
  readonly sources: Sources;
  readonly clock: Clock;
  readonly log: Logger;
  /** Random. */
  readonly agentId: string;
  /** The period that stays restorable. */
  readonly keepMs: number;
  /** Only tests change it. */
  readonly minLogBytes?: number;
}

export class ClusterBackup {
  readonly #parts: AgentParts;
  readonly #clusterId: string;
  readonly #waits: Waits;
  readonly #queue: LogQueue;
  readonly #reader: LogReader;
  /** Whether the folder has a base from which its log leads to the queue. */
  #hasBase = false;
  /** Without such a base: the last entry that the folder can restore. */
  #restorableIndex: LogIndex = 0;
  /** A base at this entry or later connects to the queue. */
  #runStart: LogIndex = 0;
  #isBaseDue = false;
  /** The folder is listed again at this time, or when the queue has uploaded so much. */
  #nextListing = { atMs: -Infinity, uploadedBytes: 0 };
  /** The next hash is due with the first upload after this time. */
  #nextHashMs = 0;
  #owesHash = false;
  #hashedBytes = 0;

  constructor(parts: AgentParts, clusterId: string) {
    this.#parts = parts;
    this.#clusterId = clusterId;
    this.#waits = new Waits(parts.clock);
    this.#queue = new LogQueue(this.#waits);
    this.#reader = new LogReader(
      this.#waits,
      parts.sources,
      this.#queue,
      clusterId,
      this.#trouble("read the log"),
    );
  }

  /** The archive can restore every write up to this entry. */
  get archivedIndex(): LogIndex {
    if (this.#reader.isAhead) return 0;
    return this.#hasBase ? this.#queue.writtenIndex : this.#restorableIndex;
  }

  /** Resolves to the cluster that has replaced this one, or to null after `end`. Rejects with RaftKvError if it cannot go on. */
  async run(): Promise<string | null> {
    const reader = this.#reader;
    const tasks = Promise.all([
      reader.run(),
      this.#queue.upload(this.#parts.store, this.#clusterId, this.#trouble("write to the archive")),
      this.#tend(),
      this.#tidy(),
      this.#watchForGaps(),
      this.#keepReporting(),
    ]);
    await Promise.race([tasks, this.#waits.until(() => reader.successor !== null || reader.isAhead)]);
    if (!reader.isAhead) return reader.successor;
    this.end();
    throw new RaftKvError(
      "failedPrecondition",
      `${this.#parts.store.location} has more of cluster ${this.#clusterId} than the cluster itself, whose files must have been ` +
        "replaced by older copies. Use another archive, so that this one keeps the lost writes",
    );
  }

  /** Archives every write that was acknowledged before the call, as far as a member serves them. Resolves to whether that is done. */
  async finish(timeoutMs: number): Promise<boolean> {
    const { clock } = this.#parts;
    const [reader, queue] = [this.#reader, this.#queue];
    const startMs = clock.nowMs();
    const until = (holds: () => boolean): Promise<boolean> =>
      this.#waits.until(holds, startMs + timeoutMs - clock.nowMs());
    const isSilent = (): boolean =>
      reader.successor !== null || clock.nowMs() > Math.max(startMs, reader.servedMs) + SILENCE_MS;
    const isRead = await until(() => reader.caughtUpMs >= startMs || isSilent());
    const lastIndex = queue.nextIndex - 1;
    if (queue.writtenIndex < lastIndex) queue.flushThrough(lastIndex);
    const isDone = await until(
      () => (this.#hasBase && this.archivedIndex >= lastIndex) || (lastIndex < 0 && isSilent()),
    );
    if (isDone && !isSilent()) await this.#sayGoodbye();
    this.end();
    return isRead && isDone;
  }

  /** Uploads the writes that were read, however long that takes, and ends. */
  async drain(): Promise<void> {
    await this.#waits.until(() => this.#queue.writtenIndex >= this.#queue.nextIndex - 1);
    this.end();
  }

  /** Gives up at once. Uploads that have begun may still arrive. */
  end(): void {
    this.#waits.end();
  }

  async #sayGoodbye(): Promise<void> {
    const hashed =
      this.#owesHash || this.#queue.uploadedBytes > this.#hashedBytes
        ? this.#storeHash().catch(nullIfExpected)
        : null;
    await Promise.race([Promise.all([hashed, this.#report()]), this.#waits.pause(LAST_HASH_MS)]);
  }

  async #tend(): Promise<void> {
    const [waits, queue] = [this.#waits, this.#queue];
    const trouble = this.#trouble("bring the archive up to date");
    const mustList = (): boolean =>
      waits.clock.nowMs() >= this.#nextListing.atMs || queue.uploadedBytes >= this.#nextListing.uploadedBytes;
    const needsBase = (): boolean => !this.#hasBase || this.#isBaseDue;
    let seenBytes = 0;
    while (!waits.hasEnded()) {
      try {
        if (mustList()) await this.#list();
        if (needsBase()) await this.#storeBase();
        const hasUploaded = queue.uploadedBytes > seenBytes;
        if (this.#owesHash || (hasUploaded && waits.clock.nowMs() >= this.#nextHashMs))
          await this.#storeHash();
        seenBytes = queue.uploadedBytes;
        trouble.succeeded();
        await waits.until(() => needsBase() || queue.uploadedBytes > seenBytes);
      } catch (error) {
        if (error instanceof MissingKey) throw error;
        if (!waits.hasEnded()) await waits.pause(trouble.failed(error));
      }
    }
  }

  /** Finds where to continue, and whether a base is due. Another agent may have stored one. */
  async #list(): Promise<void> {
    const { store, clock, log, keepMs, minLogBytes = MIN_LOG_BYTES } = this.#parts;
    const { neededIndex, uploadedBytes } = this.#queue;
    const span = (await readClusterCatalogue(store, this.#clusterId)).spans.at(-1);
    if (this.#nextListing.atMs === -Infinity && span !== undefined) {
      await requireKey(store, span);
      log.info("continuing the archive", { cluster: this.#clusterId, ...span.last });
      this.#beginRun(span.last.index);
      this.#hasBase = true;
    } else if (this.#hasBase && (span?.last.index ?? 0) < neededIndex - 1) {
      log.error("objects are missing from the archive; storing a new base", { cluster: this.#clusterId });
      this.#restorableIndex = span?.last.index ?? 0;
      this.#runStart = neededIndex - 1;
      this.#hasBase = false;
    }
    const { baseBytes, logBytes } = span === undefined ? { baseBytes: 0, logBytes: 0 } : sizesSinceBase(span);
    const dueBytes = Math.max(baseBytes, minLogBytes);
    this.#isBaseDue = logBytes >= dueBytes || (span !== undefined && timeSinceBase(span) > keepMs / 2);
    // The listing has compressed sizes, so a base is hardly due before this.
    const untilDue = Math.max(dueBytes - logBytes, dueBytes / 4);
    this.#nextListing = {
      atMs: clock.nowMs() + Math.min(LIST_EVERY_MS, keepMs / 4),
      uploadedBytes: uploadedBytes + untilDue,
    };
  }

  async #storeBase(): Promise<void> {
    const { store, log } = this.#parts;
    const [clusterId, queue] = [this.#clusterId, this.#queue];
    const source = await this.#source();
    const base = await source.call("TakeBase", { clusterId }, LONG_CALL_MS);
    const { index, revision, timeMs, checksum } = base;
    const isWanted = (): boolean => !this.#waits.hasEnded() && queue.nextIndex > 0 && index >= this.#runStart;
    if (queue.nextIndex === 0 && index >= this.#runStart) this.#beginRun(index);
    // A base that the log has not reached would hide the entries in between from an agent that restarts.
    queue.flushThrough(index);
    await this.#waits.until(() => queue.neededIndex > index || !isWanted());
    if (!isWanted())
      throw new RaftKvError("unavailable", "the member's snapshot is older than the log that is read");
    await writeBase(
      store,
      { clusterId, index, revision, timeMs, checksum },
      baseChunks(source, clusterId, base, isWanted),
    );
    log.info("base stored", { cluster: clusterId, index, revision, bytes: base.totalBytes });
    if (!isWanted()) return;
    this.#hasBase = true;
    this.#isBaseDue = false;
    this.#owesHash = true;
    this.#waits.changed();
  }

  async #storeHash(): Promise<void> {
    const { store, clock } = this.#parts;
    const source = await this.#source();
    const startMs = clock.nowMs();
    const { index, hash } = await source.call("ReadHash", { clusterId: this.#clusterId }, LONG_CALL_MS);
    const tookMs = clock.nowMs() - startMs;
    this.#queue.flushThrough(index);
    await this.#waits.until(() => this.#queue.neededIndex > index || !this.#hasBase);
    if (this.#waits.hasEnded() || !this.#hasBase) return;
    this.#hashedBytes = this.#queue.uploadedBytes;
    await writeHash(store, this.#clusterId, index, hash);
    this.#owesHash = false;
    this.#nextHashMs = clock.nowMs() + Math.max(HASH_EVERY_MS, tookMs / HASH_SHARE);
  }

  async #tidy(): Promise<void> {
    const [waits, queue] = [this.#waits, this.#queue];
    const { store, keepMs, log } = this.#parts;
    const upkeep = new ArchiveUpkeep({ store, keepMs, log });
    const trouble = this.#trouble("remove or merge old objects");
    const pauseMs = Math.min(TIDY_PAUSE_MS, keepMs / 4);
    while (!waits.hasEnded()) {
      await waits.pause(pauseMs);
      const { uploadedBytes } = queue;
      // A merge uploads, so it waits for a write.
      const merges = await waits.until(() => queue.uploadedBytes > uploadedBytes, pauseMs);
      if (waits.hasEnded() || !this.#hasBase) continue;
      try {
        const { neededIndex } = queue;
        // Nothing else lists the folder of a quiet cluster. The listing decides whether a base is really due.
        if ((await upkeep.run(this.#clusterId, merges)) < neededIndex - 1) {
          this.#nextListing.uploadedBytes = 0;
          this.#isBaseDue = true;
          waits.changed();
        }
        trouble.succeeded();
      } catch (error) {
        trouble.failed(error);
      }
    }
  }

  async #watchForGaps(): Promise<void> {
    const [waits, queue, reader] = [this.#waits, this.#queue, this.#reader];
    while ((await waits.until(() => reader.hasLostTrack)) && !waits.hasEnded()) {
      const lostIndex = queue.nextIndex;
      queue.flushThrough(lostIndex - 1);
      await waits.until(() => queue.neededIndex >= lostIndex);
      if (waits.hasEnded() || !reader.hasLostTrack || queue.nextIndex !== lostIndex) continue;
      this.#parts.log.error(
        "the archive has a gap, because no member has the next entry any more; storing a new base",
        {
          cluster: this.#clusterId,
          firstMissingIndex: lostIndex,
        },
      );
      this.#restorableIndex = this.archivedIndex;
      this.#hasBase = false;
      this.#runStart = lostIndex;
      reader.continueAt(0);
      waits.changed();
    }
  }

  #beginRun(index: LogIndex): void {
    this.#runStart = index;
    this.#reader.continueAt(index + 1);
  }

  async #keepReporting(): Promise<void> {
    while (!this.#waits.hasEnded()) {
      await this.#report();
      await this.#waits.pause(REPORT_EVERY_MS);
    }
  }

  /** The reader logs it when no member can be reached. */
  async #report(): Promise<void> {
    const { archivedIndex } = this;
    const { neededIndex } = this.#queue;
    const report = { clusterId: this.#clusterId, agentId: this.#parts.agentId, archivedIndex, neededIndex };
    await this.#reader.source?.call("ReportArchived", report, REPORT_TIMEOUT_MS).catch(nullIfExpected);
  }

  async #source(): Promise<Source> {
    await this.#waits.until(() => this.#reader.source !== null);
    await this.#waits.until(
      () => !this.#reader.isAtLeader || this.#parts.sources.all.length === 1,
      FOLLOWER_MS,
    );
    if (this.#reader.source === null) throw new RaftKvError("unavailable", "the agent is stopping");
    return this.#reader.source;
  }

  #trouble(task: string): Trouble {
    return new Trouble(this.#parts.clock, this.#parts.log, task);
  }
}

/** Rejects with MissingKey if the agent would add objects without encryption, or with a key that does not open their base. */
async function requireKey(store: ObjectStore, { bases }: Span): Promise<void> {
  await using base = new ChunkReader(store.get(defined(bases.at(-1), "a span has a base").name));
  await base.read(1).catch((error: unknown) => {
    if (!isDamage(error)) throw error;
  });
}

/** Returns how much time the log after the newest base covers. Only a newer base lets that log expire. */
function timeSinceBase({ bases, logs, last }: Span): number {
  const index = bases.at(-1)?.index ?? 0;
  const first = logs.find((log) => log.index > index && log.firstTimeMs > 0);
  return first === undefined ? 0 : last.timeMs - Math.max(first.firstTimeMs, bases.at(-1)?.timeMs ?? 0);
}
