/**
 * Reads etcd's WAL. Its files are named <sequence>-<first index>.wal, in hexadecimal. Each file is a series of frames,
 * which ends at a length of 0. A frame is:
 *
 *   7 bytes   the length of the record, little-endian
 *   1 byte    0x80 + the number of padding bytes; 0 if there is no padding
 *   record    walpb.Record: type, checksum, data
 *   padding
 *
 * The checksum is a running CRC-32C over the data of all records. Each file begins with a record that repeats the
 * previous file's last checksum.
 */
import { crc32c } from "../base/crc/crc32c.ts";
import { RaftKvError } from "../base/errors.ts";
import { ProtoFields } from "../base/protobuf/proto-fields.ts";
import type { FileSystem, ReadableFile } from "../engine/storage/fs/file-system.ts";
import { SEGMENT_CHUNK_BYTES } from "../engine/storage/values/segment-reading.ts";
import { readProtoFieldAsId, type HexMemberOrClusterId } from "./items.ts";
import { classifyWalEntry, type WalChange } from "./logged-change.ts";

const WAL_FILE_PATTERN = /^[0-9a-f]{16}-([0-9a-f]{16})\.wal$/;
const FRAME_HEADER_BYTES = 8;
const WAL_RECORD_TYPES = { metadata: 1, entry: 2, hardState: 3, checksum: 4, snapshot: 5 } as const;
const CHANGE_KINDS_TO_ALWAYS_COLLECT: ReadonlySet<WalChange["kind"]> = new Set([
  "member",
  "published",
  "alarm",
]);

export interface EtcdLog {
  readonly memberId: HexMemberOrClusterId;
  readonly clusterId: HexMemberOrClusterId;
  /** The newest walpb.Snapshot. It holds an index and a term. In etcd 3.5 and later, it also lists the members. */
  readonly latestSnapshotRecord: ProtoFields;
  /** The highest log index that is known to be committed. */
  readonly commitIndex: number;
  /**
   * All changes after the database's consistent index, plus three kinds of earlier changes: membership changes, alarms,
   * and the entries in which a starting member announces its name and URLs.
   */
  readonly changes: readonly (WalChange & { readonly index: number })[];
  /** Whether a client has written a key through etcd's v2 API. Such keys are not stored in the bbolt database. */
  readonly hasV2Keys: boolean;
  /** Where the next record would be written. */
  readonly endPosition: { readonly path: string; readonly offset: number };
}

export async function listWalFiles(fs: FileSystem, directory: string): Promise<readonly string[]> {
  const names = (await fs.listDirectory(directory)) ?? [];
  return names.filter((name) => WAL_FILE_PATTERN.test(name)).map((name) => `${directory}/${name}`);
}

/**
 * Reads the WAL. `appliedIndex` is the database's consistent index. Rejects with RaftKvError "io", or "corruption"
 * (also for a torn write).
 */
export async function readEtcdWal(
  fs: FileSystem,
  paths: readonly string[],
  appliedIndex: number,
): Promise<EtcdLog> {
  const nameParts = paths.map((path) =>
    path
      .slice(-37, -4)
      .split("-")
      .map((hex) => Number.parseInt(hex, 16)),
  );
  // Do not verify the checksums of files whose entries are all in the database already. That would take seconds.
  const firstChecked = nameParts.findLastIndex(([, firstIndex = 0]) => firstIndex <= appliedIndex);
  const reader = new EtcdWalReader(appliedIndex);
  let end = { path: "", offset: 0 };
  for (const [at, path] of paths.entries()) {
    const file = await fs.openRead(path);
    const isNext = nameParts[at]?.[0] === (nameParts[0]?.[0] ?? 0) + at;
    try {
      if (file === null || !isNext) throw corruptionError(path, 0, "a file of the log is missing");
      end = { path, offset: await reader.readFileAndGetEndOffset(path, file, at >= firstChecked) };
    } finally {
      await file?.close();
    }
  }
  const { metadataRecord, latestSnapshotRecord, commitIndex, changes, hasV2Keys } = reader;
  if (metadataRecord === null || latestSnapshotRecord === null)
    throw corruptionError(end.path, 0, "the log has no beginning");
  return {
    memberId: readProtoFieldAsId(metadataRecord, 1),
    clusterId: readProtoFieldAsId(metadataRecord, 2),
    latestSnapshotRecord,
    commitIndex,
    changes,
    hasV2Keys,
    endPosition: end,
  };
}

function corruptionError(path: string, offset: number, what: string): RaftKvError {
  return new RaftKvError("corruption", `${path}: byte ${offset}: ${what}`);
}

class EtcdWalReader {
  metadataRecord: ProtoFields | null = null;
  latestSnapshotRecord: ProtoFields | null = null;
  readonly changes: (WalChange & { readonly index: number })[] = [];
  hasV2Keys = false;
  commitIndex: number;
  readonly #appliedIndex: number;
  /** The running CRC, or null until the first verified record. */
  #runningChecksum: number | null = null;

  constructor(appliedIndex: number) {
    this.#appliedIndex = appliedIndex;
    this.commitIndex = appliedIndex;
  }

  /** Reads one WAL file, verifying CRCs if `checks` is set. Resolves to the offset after its last record. */
  async readFileAndGetEndOffset(path: string, file: ReadableFile, checks: boolean): Promise<number> {
    let [chunk, start]: [Buffer, number] = [Buffer.alloc(0), 0];
    const load = async (offset: number, length: number): Promise<void> => {
      if (offset + length > file.size) throw corruptionError(path, offset, "this record is cut short");
      const bytes = await file.read(offset, Math.max(SEGMENT_CHUNK_BYTES, length));
      [chunk, start] = [Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length), offset];
    };
    let offset = 0;
    while (offset < file.size) {
      if (offset + FRAME_HEADER_BYTES > start + chunk.length) await load(offset, FRAME_HEADER_BYTES);
      const [length, last] = [chunk.readUIntLE(offset - start, 6), chunk.readUInt8(offset - start + 7)];
      if (length === 0) break;
      const frameBytes = FRAME_HEADER_BYTES + length + (last & 7);
      if (offset + frameBytes > start + chunk.length) await load(offset, frameBytes);
      const at = offset - start + FRAME_HEADER_BYTES;
      if (!this.#tryAddRecord(new ProtoFields(chunk.subarray(at, at + length)), checks))
        throw corruptionError(path, offset, "this record is damaged or incomplete");
      offset += frameBytes;
    }
    return offset;
  }

  /** Processes one WAL record. Returns false if it is damaged. */
  #tryAddRecord(record: ProtoFields, checks: boolean): boolean {
    try {
      const type = record.integerField(1);
      const checksum = record.integerField(2);
      const data = record.messageField(3);
      if (checks) {
        this.#runningChecksum = crc32c(data.encoded, this.#runningChecksum ?? checksum);
        if (this.#runningChecksum !== checksum) return false;
      }
      if (type === WAL_RECORD_TYPES.metadata)
        this.metadataRecord = new ProtoFields(Buffer.from(data.encoded));
      else if (type === WAL_RECORD_TYPES.snapshot) this.#keepSnapshotIfLatest(data);
      else if (type === WAL_RECORD_TYPES.entry) this.#addEntry(data);
      else if (type === WAL_RECORD_TYPES.hardState)
        this.commitIndex = Math.max(this.commitIndex, data.integerField(3));
      else return type === WAL_RECORD_TYPES.checksum;
      return true;
    } catch (error) {
      if (error instanceof RaftKvError) return false;
      throw error;
    }
  }

  /**
   * Keeps the snapshot record with the highest index. That is not always the last record in the WAL, because etcd can
   * log a local snapshot after a newer one from the leader.
   */
  #keepSnapshotIfLatest(snapshot: ProtoFields): void {
    if (
      this.latestSnapshotRecord === null ||
      snapshot.integerField(1) >= this.latestSnapshotRecord.integerField(1)
    )
      this.latestSnapshotRecord = new ProtoFields(Buffer.from(snapshot.encoded));
  }

  #addEntry(entry: ProtoFields): void {
    const index = entry.integerField(3);
    // A repeated index means that a new leader overwrote the log from there on.
    while ((this.changes.at(-1)?.index ?? -1) >= index) this.changes.pop();
    const change = classifyWalEntry(entry);
    if (change?.kind === "v2") this.hasV2Keys = true;
    else if (
      change !== null &&
      (CHANGE_KINDS_TO_ALWAYS_COLLECT.has(change.kind) || index > this.#appliedIndex)
    )
      this.changes.push({ ...change, index });
  }
}
