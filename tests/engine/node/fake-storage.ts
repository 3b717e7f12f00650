import { MIN_SERVING_CLUSTER_VERSION } from "../../../src/engine/kv/cluster-version.ts";
import { assert, requireDefined } from "../../../src/base/assert.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { KvStateLoader } from "../../../src/engine/kv/state/kv-state-loader.ts";
import type { DiskSpace } from "../../../src/engine/node/maintenance/disk-space.ts";
import type { PendingDiskWrites } from "../../../src/engine/raft/batch.ts";
import type { Configuration } from "../../../src/engine/raft/configuration.ts";
import { entryByteLength, type Entry, type MemberId } from "../../../src/engine/raft/entry.ts";
import { INITIAL_HARD_STATE, type HardState } from "../../../src/engine/raft/hard-state.ts";
import { LOG_ORIGIN, type LogPosition } from "../../../src/engine/raft/snapshot-position.ts";
import type {
  RecoveredStorage,
  SnapshotContent,
  IncomingSnapshot,
  SnapshotWriter,
  Storage,
} from "../../../src/engine/storage/storage.ts";
import type { VirtualClock } from "./virtual-clock.ts";
import type { PointInTimeSegment } from "../../../src/engine/kv/store/frozen-store.ts";
import { SegmentLoader } from "../../../src/engine/kv/store/segment-loader.ts";
import type { SegmentSet } from "../../../src/engine/kv/store/segment-set.ts";
import type { BackingFileReader } from "../../../src/engine/kv/store/spool.ts";
import { SEGMENT_PARTS } from "../../../src/engine/kv/store/value-segment.ts";
import type { SnapshotInfo, SnapshotSource } from "../../../src/engine/storage/snapshot/snapshot-stream.ts";

/** The first line is the configuration, the second has the segments, and each other line is a section of the state. */
interface SnapshotFile {
  readonly info: SnapshotInfo;
  readonly bytes: Uint8Array;
}

/** A storage in memory whose delays and failures a test can set. */
export class FakeStorage implements Storage {
  logBytes = 0;
  hasDamagedValues = false;
  readonly persists: PendingDiskWrites[] = [];
  hardState: HardState = INITIAL_HARD_STATE;
  base: LogPosition = LOG_ORIGIN;
  entries: Entry[] = [];
  snapshot: SnapshotFile | null = null;
  /** Snapshots that are not in use yet. They are gone after a restart. */
  prepared: SnapshotFile | "unfinished" | null = null;
  received: SnapshotFile | "unfinished" | null = null;
  /** How many snapshots were begun. */
  prepareCount = 0;
  receiveCount = 0;
  openSources = 0;
  /** The delay of `persist`; null: it never returns. */
  delayMs: number | null = 1;
  /** The delay of each step of a snapshot. */
  snapshotDelayMs = 1;
  fails = false;
  full = false;
  /** The error of a write to the log while `full` is set. */
  fullError = noSpace();
  /** Whether there is space for the log only. */
  fullForSnapshots = false;
  /** Belongs to the node that uses the storage. */
  diskSpace: DiskSpace | null = null;
  readonly #clock: VirtualClock;

  constructor(clock: VirtualClock) {
    this.#clock = clock;
  }

  get snapshotInfo(): SnapshotInfo | null {
    return this.snapshot?.info ?? null;
  }

  get snapshotFile(): Storage["snapshotFile"] {
    if (this.snapshot === null) return null;
    const [, segments = ""] = new TextDecoder().decode(this.snapshot.bytes).split("\n");
    return { size: this.snapshot.bytes.length - segments.length, hasKeys: segments === "null" };
  }

  oldestIndexWithinBytesOf(index: number, maxBytes: number): number {
    const newestFirst = this.entries.filter((entry) => entry.index <= index).toReversed();
    let bytes = 0;
    return (newestFirst.find((entry) => (bytes += entryByteLength(entry)) > maxBytes) ?? this.base).index + 1;
  }

  async readLog(): ReturnType<Storage["readLog"]> {
    return null;
  }

  async continueVerifyingCheckpoint(): Promise<number> {
    return this.snapshotInfo?.position.index ?? 0;
  }

  async flushDirtySegmentPages(): Promise<void> {}

  /** The values stay in memory. */
  async writeBufferedSegmentData(segments: SegmentSet): Promise<void> {
    segments.takeClosableSegments();
    segments.takeSegmentsToFlush();
  }

  lookUpCopyOfDamagedValue(): "none" {
    return "none";
  }

  async scrubNextChunk(): Promise<boolean> {
    return true;
  }

  /** Returns another storage with the durable content of this one. */
  copy(): FakeStorage {
    const { hardState, base, entries, snapshot } = this;
    return Object.assign(new FakeStorage(this.#clock), { hardState, base, snapshot, entries: [...entries] });
  }

  /** Returns what a starting server finds. */
  recovered(
    serverId: MemberId,
    members: Configuration,
    firstVersion = MIN_SERVING_CLUSTER_VERSION,
  ): RecoveredStorage {
    [this.prepared, this.received, this.openSources] = [null, null, 0];
    const { hardState, snapshot, base, entries } = this;
    return {
      identity: { clusterId: "test", serverId, members, firstVersion },
      hardState,
      snapshot: snapshot === null ? null : load(snapshot),
      log: { base, entries: [...entries] },
      descriptionsOfRepairs: [],
      // A new server has served nothing, so it asks for no read index besides those of the test.
      committed: { index: 0, coversServed: hardState.currentTerm === 0 },
    };
  }

  async persist(persist: PendingDiskWrites): Promise<void> {
    this.persists.push(persist);
    for (;;) {
      await this.#pass(this.delayMs);
      if (this.fails) throw new RaftKvError("io", "fsync failed");
      if (!this.full) break;
      await requireDefined(this.diskSpace, "a process runs").waitToRetryWrite(this.fullError);
    }
    this.hardState = persist.hardState ?? this.hardState;
    for (const write of persist.writes) this.#write(write);
  }

  async saveCommitIndex(): Promise<void> {}

  async prepareSnapshot(position: LogPosition, configuration: Configuration): Promise<SnapshotWriter> {
    assert(this.prepared === null, "one at a time");
    assert(configuration.length > 0, "a snapshot names its cluster");
    this.prepareCount += 1;
    this.prepared = "unfinished";
    const sections = [JSON.stringify(configuration), "null"];
    return {
      includeSegments: async (frozen) => {
        sections[1] = JSON.stringify(frozen.map(encodeSegment));
      },
      append: async (section) => {
        await this.#snapshotStep();
        sections.push(section);
      },
      finish: async () => {
        await this.#snapshotStep();
        const bytes = new TextEncoder().encode(sections.join("\n"));
        this.prepared = { info: infoOf(position, bytes), bytes };
      },
      abandon: async () => {
        this.prepared = null;
      },
    };
  }

  async receiveSnapshot(info: SnapshotInfo): Promise<IncomingSnapshot> {
    assert(this.received === null, "one at a time");
    this.receiveCount += 1;
    this.received = "unfinished";
    let bytes = new Uint8Array(0);
    return {
      info,
      get nextOffset() {
        return bytes.length;
      },
      append: async (data) => {
        await this.#snapshotStep();
        bytes = Uint8Array.from([...bytes, ...data]);
      },
      finish: async () => {
        await this.#snapshotStep();
        const file = { info: infoOf(info.position, bytes), bytes };
        if (file.info.checksum !== info.checksum) throw new RaftKvError("corruption", "wrong checksum");
        const content = load(file);
        this.received = file;
        return content;
      },
      abandon: async () => {
        this.received = null;
      },
    };
  }

  async openPreparedSnapshot(): Promise<SnapshotSource | null> {
    return null;
  }

  async openSnapshot(): Promise<SnapshotSource | null> {
    if (this.snapshot === null) return null;
    const { info, bytes } = this.snapshot;
    this.openSources += 1;
    return {
      info,
      read: async (offset, maxBytes) => bytes.slice(offset, offset + maxBytes),
      close: async () => {
        this.openSources -= 1;
      },
    };
  }

  async close(): Promise<void> {}

  /** Returns the position of the entry at `index`. */
  #positionAt(index: number): LogPosition {
    if (index <= this.base.index) return this.base;
    const { term } = requireDefined(this.entries[index - this.base.index - 1], `no entry ${index}`);
    return { index, term };
  }

  #write(write: PendingDiskWrites["writes"][number]): void {
    switch (write.kind) {
      case "append":
        this.entries.push(...write.entries);
        return;
      case "truncate":
        this.entries.length = write.from - 1 - this.base.index;
        return;
      case "compact": {
        const base = this.#positionAt(write.through);
        this.entries.splice(0, base.index - this.base.index);
        this.snapshot = finished(this.prepared, write.snapshot);
        [this.base, this.prepared] = [base, null];
        return;
      }
      case "install":
        this.snapshot = finished(this.received, write.snapshot);
        [this.base, this.entries, this.received] = [write.snapshot, [], null];
    }
  }

  async #snapshotStep(): Promise<void> {
    await this.#pass(this.snapshotDelayMs);
    if (this.full || this.fullForSnapshots) throw noSpace();
  }

  #pass(delayMs: number | null): Promise<void> {
    return new Promise((resolve) => {
      if (delayMs !== null) this.#clock.setTimer(delayMs, resolve);
    });
  }
}

function noSpace(): RaftKvError {
  return new RaftKvError("diskFull", "no space left on device");
}

function infoOf(position: LogPosition, bytes: Uint8Array): SnapshotInfo {
  const checksum = Bun.hash.crc32(bytes).toString(16).padStart(8, "0");
  return { position, totalBytes: bytes.length, checksum };
}

function finished(file: SnapshotFile | "unfinished" | null, { index }: LogPosition): SnapshotFile {
  assert(file !== null && file !== "unfinished" && file.info.position.index === index, "it is finished");
  return file;
}

function load({ info, bytes }: SnapshotFile): SnapshotContent {
  const [configuration = "", segments = "", ...sections] = new TextDecoder().decode(bytes).split("\n");
  const loader = new KvStateLoader(info.position.index);
  for (const section of sections) {
    const wrong = loader.loadSectionOrReturnError(section);
    if (wrong !== null) throw new RaftKvError("corruption", wrong);
  }
  const state = requireDefined(loader.finish(), "a whole state");
  const { segmentList } = loader;
  const encoded: readonly (readonly string[])[] = JSON.parse(segments);
  for (const [at, segmentInfo] of segmentList?.segments.entries() ?? []) {
    const [keys, values] = requireDefined(encoded[at], "a segment");
    const segmentLoader = new SegmentLoader(state.store, segmentInfo, segmentList?.oldestChangeRevision ?? 0);
    segmentLoader.consumeKeysFileBytes(Buffer.from(keys ?? "", "base64"));
    segmentLoader.segment.keys.file = fileOf(keys);
    segmentLoader.segment.values.file = fileOf(values);
  }
  state.store.setRevisionsAfterLoad(state.store.revision, state.store.compactedRevision);
  const file = { size: bytes.length, checksum: Bun.hash.crc32(bytes) };
  return {
    clusterId: "test",
    info,
    configuration: JSON.parse(configuration),
    state,
    segmentList,
    fileSizeAndChecksum: file,
  };
}

function encodeSegment({ segment, info }: PointInTimeSegment): readonly string[] {
  return SEGMENT_PARTS.map((part) => {
    const bytes = Buffer.alloc(info[part].size);
    segment[part].readInto(bytes, 0, bytes.length, 0);
    return bytes.toString("base64");
  });
}

function fileOf(base64 = ""): BackingFileReader {
  const bytes = Buffer.from(base64, "base64");
  return {
    readInto: (target, at, length, offset) => void bytes.copy(target, at, offset, offset + length),
    throwCorruption: () => {
      throw new RaftKvError("corruption", "a value is damaged");
    },
  };
}
