/**
 * A backup is a snapshot file. One that a client of etcd has saved also has a trailer, without which etcdctl refuses it: 1 to 512
 * zero bytes, up to a multiple of 512, and then the SHA-256 of everything before. A snapshot is text, and has no zero byte itself.
 */
import { createHash } from "node:crypto";
import type { FileSystem } from "./file-system.ts";
import { isFormat1Snapshot, readFormat1Snapshot } from "./legacy/format1-snapshot.ts";
import { corrupted } from "./refusal.ts";
import { chunksOf, loadSnapshot } from "./snapshot-file.ts";
import type { SnapshotContent } from "./store.ts";

const BLOCK_BYTES = 512;

/** Returns the size of a snapshot with the zero bytes of the trailer. */
export function paddedBytes(snapshotBytes: number): number {
  return snapshotBytes + BLOCK_BYTES - (snapshotBytes % BLOCK_BYTES);
}

class Trailer {
  readonly #hash = createHash("sha256");
  snapshotBytes = 0;

  add(chunk: Uint8Array): void {
    this.#hash.update(chunk);
    this.snapshotBytes += chunk.length;
  }

  finish(): readonly [padding: Buffer, hash: Buffer] {
    const padding = Buffer.alloc(paddedBytes(this.snapshotBytes) - this.snapshotBytes);
    return [padding, this.#hash.update(padding).digest()];
  }
}

/** Yields the chunks of a snapshot, then the zero bytes, then the SHA-256. */
export async function* withTrailer(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const trailer = new Trailer();
  for await (const chunk of chunks) {
    trailer.add(chunk);
    yield chunk;
  }
  yield* trailer.finish();
}

/** Reads and checks a backup, with or without a trailer. Rejects as readSnapshotFile. */
export async function readBackupFile(fs: FileSystem, path: string): Promise<SnapshotContent> {
  if (await isFormat1Snapshot(fs, path)) return (await readFormat1Snapshot(fs, path)).content;
  return loadSnapshot(path, withoutTrailer(path, chunksOf(fs, path)));
}

async function* withoutTrailer(path: string, chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const expected = new Trailer();
  let found = Buffer.alloc(0);
  for await (const chunk of chunks) {
    const zero = found.length > 0 ? 0 : chunk.indexOf(0);
    const text = zero === -1 ? chunk : chunk.subarray(0, zero);
    expected.add(text);
    yield text;
    found = Buffer.concat([found, chunk.subarray(text.length)]);
    if (found.length > 2 * BLOCK_BYTES) break;
  }
  if (found.length > 0 && !found.equals(Buffer.concat(expected.finish()))) {
    throw corrupted(path, expected.snapshotBytes, "this is not a snapshot of RaftKV, or it is damaged");
  }
}
