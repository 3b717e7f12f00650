/** Loads a base snapshot (snapshot-stream.ts) in one pass, while it is being downloaded. */
import { setImmediate } from "node:timers/promises";
import type { SizeAndChecksum } from "../../engine/kv/store/value-segment.ts";
import { corruptFileError } from "../../engine/storage/refusal.ts";
import { loadSegments } from "../../engine/storage/snapshot/checkpoint-loading.ts";
import { loadSnapshot, SnapshotEndDetector } from "../../engine/storage/snapshot/snapshot-file.ts";
import type { SnapshotContent } from "../../engine/storage/storage.ts";
import {
  backingFileReaderOf,
  ChecksumVerifier,
  type OpenFileWithOffset,
} from "../../engine/storage/values/segment-reading.ts";
import type { ScratchFile } from "./scratch-file.ts";

/**
 * The files into which a base snapshot's segments are written during loading. The restored store reads its values from
 * these files.
 */
export interface SegmentDestinations {
  readonly fileSharedBySegments: ScratchFile;
  /**
   * Creates a separate file for a segment's values. A restored member can use that file as its own segment without
   * copying it. If null, values go to `fileSharedBySegments`.
   */
  readonly createSegmentFile: (() => Promise<ScratchFile>) | null;
}

/** Loads a base snapshot, reporting progress to `onBytes`. `path` is for messages. Rejects with "corruption" for damage. */
export async function loadBase(
  path: string,
  chunks: AsyncIterable<Uint8Array>,
  { fileSharedBySegments, createSegmentFile }: SegmentDestinations,
  onBytes: (bytes: number) => void,
): Promise<SnapshotContent> {
  await using reader = new PrefetchingReader(chunks, onBytes);
  const copy = async (sum: SizeAndChecksum, file: ScratchFile): Promise<OpenFileWithOffset> => {
    const start = file.size;
    for (const check = new ChecksumVerifier(path, sum); check.remainingBytes > 0;) {
      const chunk = await reader.readChunk(({ length }) => Math.min(length, check.remainingBytes));
      check.addChunk(chunk);
      file.append(chunk);
    }
    return { path, file, startOffset: start };
  };
  const content = await loadSnapshot(path, readCheckpointChunks(reader));
  await loadSegments(content, {
    closesKeysFilesAfterLoad: false,
    openKeysFile: (info) => copy(info.keys, fileSharedBySegments),
    async openValuesFile(info) {
      const own = (await createSegmentFile?.()) ?? null;
      const file = backingFileReaderOf(await copy(info.values, own ?? fileSharedBySegments));
      return own === null ? file : { ...file, moveTo: own.startSyncAndGetRenameFunction() };
    },
  });
  // Reading to the end of the stream also verifies the checksum at the end of the archive object.
  if ((await reader.readChunk(({ length }) => length)).length > 0)
    throw corruptFileError(path, null, "it has bytes after its last segment");
  return content;
}

async function* readCheckpointChunks(reader: PrefetchingReader): AsyncGenerator<Uint8Array> {
  for (const end = new SnapshotEndDetector(); !end.hasReachedEnd;) {
    const chunk = await reader.readChunk((bytes) => end.consumeAndCountSnapshotBytes(bytes));
    if (chunk.length === 0) return;
    yield chunk;
  }
}

/** Reads slices of a stream without copying. The next chunk is fetched and decompressed while the current one is used. */
class PrefetchingReader implements AsyncDisposable {
  readonly #chunks: AsyncIterator<Uint8Array>;
  readonly #onProgress: (bytes: number) => void;
  #prefetchedChunk: Promise<IteratorResult<Uint8Array>>;
  #restOfChunk: Uint8Array = new Uint8Array(0);
  #receivedBytes = 0;

  constructor(chunks: AsyncIterable<Uint8Array>, onBytes: (bytes: number) => void) {
    this.#chunks = chunks[Symbol.asyncIterator]();
    this.#onProgress = onBytes;
    this.#prefetchedChunk = this.#chunks.next();
  }

  /**
   * Resolves to the next bytes of the stream, or to an empty array at its end. `wanted` receives the buffered bytes,
   * and returns how many of them to take.
   */
  async readChunk(wanted: (bytes: Uint8Array) => number): Promise<Uint8Array> {
    while (this.#restOfChunk.length === 0) {
      const step = await this.#prefetchedChunk;
      if (step.done === true) return this.#restOfChunk;
      this.#restOfChunk = step.value;
      this.#prefetchedChunk = this.#chunks.next();
      // Yield to the event loop, so that the prefetch can hand its reading and decompression to background threads. A
      // prefetch error is thrown when its chunk is needed.
      await Promise.race([this.#prefetchedChunk.catch(() => {}), setImmediate()]);
      this.#onProgress((this.#receivedBytes += step.value.length));
    }
    const chunk = this.#restOfChunk.subarray(0, wanted(this.#restOfChunk));
    this.#restOfChunk = this.#restOfChunk.subarray(chunk.length);
    return chunk;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#prefetchedChunk.catch(() => {});
    await this.#chunks.return?.();
  }
}
