/**
 * A snapshot file stores the state machine as of one log position (Raft §7). From cluster version 2 on it is a
 * checkpoint: it lists the segments that hold the keys. Its lines are text records (text-record.ts):
 *
 *   <crc> {"format":4,"clusterId":"…","position":{"index":812,"term":7},"configuration":[…]}
 *   <crc> {"retryCapacity":65536}                   the state in sections, as in kv/state/kv-state.ts
 *   <crc> {"revisions":[812,0]}
 *   …
 *   <crc> {"end":{"sections":5,"checksum":"<CRC-32 of all lines before this one>"}}
 *
 * A snapshot is put to use only after it is complete and durable, so a crash cannot leave a half-written snapshot in
 * use. A bad line is therefore never a torn write that could be cut off: it makes the whole file invalid. The checksum
 * in the last line detects missing, repeated or swapped lines.
 */
import { crc32 } from "node:zlib";

import { parseJsonOrNull } from "../../../base/json-bytes.ts";
import { requireDefined } from "../../../base/assert.ts";
import { FIRST_CLUSTER_VERSION, programTooOldError } from "../../kv/cluster-version.ts";
import { KvStateLoader } from "../../kv/state/kv-state-loader.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { checksumText, decodeTextRecord, encodeTextRecord } from "../text-record.ts";
import { corruptFileError, unusableFileError, wrongFormatError } from "../refusal.ts";
import { CLUSTER_V1_FILE_FORMAT } from "../server-files.ts";
import type { SnapshotContent } from "../storage.ts";
import { snapshotInfoOf } from "./snapshot-stream.ts";
import { fileFormatForClusterVersion, NEWEST_FILE_FORMAT } from "../raised-format.ts";
import { lazyZodSchema } from "../../../base/shapes/lazy-shape.ts";

export interface SnapshotHeader {
  readonly clusterId: string;
  /** The last entry that the snapshot covers. */
  readonly position: LogPosition;
  /** The cluster's members at `position`. */
  readonly configuration: Configuration;
  /** The cluster version, which selects the format in which the file is written. Default: FIRST_CLUSTER_VERSION. */
  readonly version?: number;
}

const headerWithFormatShape = lazyZodSchema((z) => z.object({ format: z.int() }));
const headerShape = lazyZodSchema((z) =>
  z.object({
    clusterId: z.string(),
    position: z.object({ index: z.int().min(1), term: z.int().min(1) }),
    configuration: z
      .array(
        z.object({
          id: z.int().min(0),
          address: z.string(),
          voter: z.boolean(),
          incarnation: z.int().min(1).exactOptional(),
        }),
      )
      .min(1)
      .refine((members) => members.every(({ id }, at) => at === 0 || id > (members[at - 1]?.id ?? id))),
  }),
);

export type SnapshotPart =
  | { readonly kind: "header"; readonly header: SnapshotHeader }
  | { readonly kind: "section"; readonly section: string };

/**
 * The maximum length of a line, so that a file without newlines cannot exhaust the memory. It is enough for the largest
 * key and value that can be configured.
 */
const MAX_LINE_BYTES = 64 * 1024 * 1024;
const CHUNK_BYTES = 256 * 1024;
const NEWLINE = 0x0a;
const TRAILER_PREFIX = '{"end":';
/** The offset of `TRAILER_PREFIX` in the last line, after the checksum and a space. */
const TRAILER_PREFIX_OFFSET_IN_LINE = 9;

export function encodeSnapshotHeader({
  clusterId,
  position,
  configuration,
  version = FIRST_CLUSTER_VERSION,
}: SnapshotHeader): Buffer {
  const format = fileFormatForClusterVersion(version);
  return encodeTextRecord(JSON.stringify({ format, clusterId, position, configuration }));
}

export function encodeSection(section: string): Buffer {
  return encodeTextRecord(section);
}

/** Returns the last line. `checksum` is the CRC-32 of all lines before it. */
export function encodeSnapshotTrailer(sections: number, checksum: number): Buffer {
  return encodeTextRecord(JSON.stringify({ end: { sections, checksum: checksumText(checksum) } }));
}

/**
 * Reads and verifies a snapshot file, but not its segments. Rejects with a RaftKvError: "corruption" for damage, with
 * its byte offset; "failedPrecondition" for a missing file or another format; "io" for a read error.
 */
export function readSnapshotFile(fs: FileSystem, path: string): Promise<SnapshotContent> {
  return loadSnapshot(path, readFileInChunks(fs, path));
}

/** Yields the content of a file. Throws RaftKvError "failedPrecondition" if it does not exist, or "io" if a read fails. */
export async function* readFileInChunks(fs: FileSystem, path: string): AsyncGenerator<Uint8Array> {
  const file = await fs.openRead(path);
  if (file === null) throw unusableFileError(path, "there is no such file");
  try {
    let offset = 0;
    for (let chunk = await file.read(0, CHUNK_BYTES); chunk.length > 0;) {
      offset += chunk.length;
      yield chunk;
      chunk = await file.read(offset, CHUNK_BYTES);
    }
  } finally {
    await file.close();
  }
}

/**
 * Reads and checks a snapshot from a stream. `path` is for messages only. Rejects like `readSnapshotFile`, or with the
 * stream's error.
 */
export async function loadSnapshot(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
): Promise<SnapshotContent> {
  let [totalBytes, checksum] = [0, 0];
  async function* counted(): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      totalBytes += chunk.length;
      checksum = crc32(chunk, checksum);
      yield chunk;
    }
  }
  let header: SnapshotHeader | null = null;
  let loader: KvStateLoader | null = null;
  for await (const part of decodeSnapshot(path, counted())) {
    if (part.kind === "header") {
      ({ header } = part);
      loader = new KvStateLoader(header.position.index);
    } else {
      const wrong = loader?.loadSectionOrReturnError(part.section) ?? null;
      if (wrong !== null) throw corruptFileError(path, null, wrong);
    }
  }
  const { clusterId, position, configuration } = requireDefined(header, "a complete snapshot has a header");
  const state = loader?.finish() ?? null;
  if (state === null) throw corruptFileError(path, null, "the state is not complete");
  const unsupported = programTooOldError(state.clusterInfo.version);
  if (unsupported !== null) throw unusableFileError(path, unsupported.message);
  const [file, segmentList] = [{ size: totalBytes, checksum }, loader?.segmentList ?? null];
  const info = snapshotInfoOf(position, file, segmentList?.segments ?? []);
  return { clusterId, info, configuration, state, segmentList, fileSizeAndChecksum: file };
}

/** Finds the end of the snapshot file in a stream that continues with segments. */
export class SnapshotEndDetector {
  /** The first characters of the current line. */
  #currentLinePrefix = "";
  #hasReachedEnd = false;

  get hasReachedEnd(): boolean {
    return this.#hasReachedEnd;
  }

  /** Consumes the next chunk of the stream. Returns how many of its bytes belong to the snapshot file. */
  consumeAndCountSnapshotBytes(bytes: Uint8Array): number {
    const chunk = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    let at = 0;
    while (!this.#hasReachedEnd && at < chunk.length) {
      const end = chunk.indexOf(NEWLINE, at) + 1;
      this.#currentLinePrefix += chunk.toString(
        "latin1",
        at,
        Math.min(
          end || chunk.length,
          at + TRAILER_PREFIX_OFFSET_IN_LINE + TRAILER_PREFIX.length - this.#currentLinePrefix.length,
        ),
      );
      if (end === 0) return chunk.length;
      [this.#hasReachedEnd, this.#currentLinePrefix, at] = [
        this.#currentLinePrefix.endsWith(TRAILER_PREFIX),
        "",
        end,
      ];
    }
    return at;
  }
}

/**
 * Yields the header and then each section, as soon as its line has been read and checked. Throws RaftKvError "corruption"
 * with the byte offset of the first damaged line, or "failedPrecondition" for another format. `path` is for messages only.
 */
export async function* decodeSnapshot(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<SnapshotPart> {
  let [sections, checksum] = [0, 0];
  let isComplete = false;
  for await (const { offset, line } of readLinesWithOffsets(path, chunks)) {
    if (isComplete) throw corruptFileError(path, offset, "the file should end here");
    const json = decodeTextRecord(line, 0, line.length - 1);
    if (json === null) {
      const what =
        offset === 0 ? "this is not a snapshot, or its first line is damaged" : "this line is damaged";
      throw corruptFileError(path, offset, what);
    }
    if (offset === 0) {
      yield { kind: "header", header: decodeHeader(path, json) };
    } else if (json.startsWith(TRAILER_PREFIX)) {
      if (!encodeSnapshotTrailer(sections, checksum).equals(line)) {
        throw corruptFileError(path, offset, "lines before this one are missing, repeated or swapped");
      }
      isComplete = true;
    } else {
      sections += 1;
      yield { kind: "section", section: json };
    }
    checksum = crc32(line, checksum);
  }
  if (!isComplete) throw corruptFileError(path, null, "the file is empty or cut short");
}

/** Parses and fully validates the header, because any client that knows the protocol can send a snapshot. */
function decodeHeader(path: string, json: string): SnapshotHeader {
  const value = parseJsonOrNull(json);
  const format = headerWithFormatShape().safeParse(value).data?.format ?? CLUSTER_V1_FILE_FORMAT;
  if (format < CLUSTER_V1_FILE_FORMAT || format > NEWEST_FILE_FORMAT)
    throw wrongFormatError(path, format, NEWEST_FILE_FORMAT);
  const header = headerShape().safeParse(value);
  if (!header.success) throw corruptFileError(path, 0, "this is not the header of a snapshot");
  return header.data;
}

/** Yields each line with its newline, and where it starts. */
export async function* readLinesWithOffsets(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<{ readonly offset: number; readonly line: Buffer }> {
  let offset = 0;
  /** The pieces of the current line. They are joined only when the line is complete, to avoid repeated copying. */
  let pieces: Buffer[] = [];
  let length = 0;
  for await (const bytes of chunks) {
    const chunk = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    for (let start = 0; start < chunk.length;) {
      const newline = chunk.indexOf(NEWLINE, start);
      const end = newline === -1 ? chunk.length : newline + 1;
      const piece = chunk.subarray(start, end);
      pieces.push(piece);
      length += end - start;
      start = end;
      if (length > MAX_LINE_BYTES)
        throw corruptFileError(path, offset, `this line has more than ${MAX_LINE_BYTES} bytes`);
      if (newline === -1) continue;
      yield { offset, line: pieces.length === 1 ? piece : Buffer.concat(pieces, length) };
      offset += length;
      [pieces, length] = [[], 0];
    }
  }
  if (length > 0) throw corruptFileError(path, offset, "the file ends within this line");
}
