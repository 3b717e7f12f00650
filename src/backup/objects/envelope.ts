/**
 * The format in which an archive stores each object. It is a valid zstd stream, so an operator can unpack an object
 * with the standard `zstd` tool. Lengths and checksums are in skippable frames, which the tool ignores. If the archive
 * has an encryption key, the whole stream is encrypted in the age format (encryption.ts).
 *
 *   head     skippable frame: "RKVO", version (1 byte), the name of the object
 *   block*   skippable frame: stored length, content length, checksum; then a zstd frame with up to 1 MiB of content
 *   end      skippable frame: 0, 0, checksum
 *
 * Numbers have 4 bytes, little-endian. The checksums form a chain that starts from the head: each is the SHA-256 of the
 * previous checksum, the two lengths and the zstd frame. So a reader can check each block before passing it on, and
 * notices a block that is missing, moved or from another object.
 */
import { createHash } from "node:crypto";
import { RaftKvError } from "../../base/errors.ts";
import { ChunkReader } from "./chunk-reader.ts";
import {
  decryptStream,
  encryptStream,
  isEncrypted,
  type ArchiveKeyring,
  objectEncryptionDiffersFrom,
  MissingArchiveKeyError,
} from "./encryption.ts";
import { contentToBuffer, type ObjectContent, type ObjectStore, type ObjectInfo } from "./object-store.ts";

const ZSTD_SKIPPABLE_FRAME_MAGIC = 0x184d2a5b;
const ZSTD_SKIPPABLE_HEADER_BYTES = 8;
const ENVELOPE_MAGIC = "RKVO";
const ENVELOPE_FORMAT_VERSION = 1;
const MAX_ENVELOPE_HEADER_BYTES = 2048;
const BLOCK_LENGTH_FIELDS_BYTES = 8;
const BLOCK_HEADER_BYTES = ZSTD_SKIPPABLE_HEADER_BYTES + BLOCK_LENGTH_FIELDS_BYTES + 32;
const BLOCK_BYTES = 1024 * 1024;
const ZSTD_OPTIONS = { level: 1 };
/** Blocks up to this size are compressed synchronously, because a handoff to another thread would cost more. */
const MAX_BYTES_TO_COMPRESS_SYNCHRONOUSLY = 64 * 1024;
/**
 * The store remembers the sizes of this many uploads. A backup agent compares them with the next listing of the
 * archive, to detect altered objects. Far fewer uploads than this happen between two listings.
 */
const MAX_REMEMBERED_UPLOAD_SIZES = 10_000;

/**
 * An object store that compresses, checksums and optionally encrypts the objects of another store.
 *
 * `get` yields only verified bytes, but the object is known to be complete only when the iteration ends. It throws
 * "corruption" if the object is truncated, altered or renamed. It throws "failedPrecondition" if the key is missing or
 * wrong, or the format is too new. An unencrypted object can be read whether or not a key is given.
 */
export class EnvelopeStore implements ObjectStore {
  readonly location: string;
  readonly hasEncryptionKey: boolean;
  readonly #store: ObjectStore;
  readonly #encryptionKey: ArchiveKeyring | null;
  readonly #maxBytesToCompressSynchronously: number;
  readonly #uploadedSizes = new Map<string, number>();

  /**
   * Blocks larger than `smallBytes` are compressed on other threads. The simulator, which has no threads, can raise
   * that limit so that all blocks are compressed synchronously.
   */
  constructor(
    store: ObjectStore,
    key: ArchiveKeyring | null = null,
    smallBytes: number = MAX_BYTES_TO_COMPRESS_SYNCHRONOUSLY,
  ) {
    this.#maxBytesToCompressSynchronously = smallBytes;
    this.location = store.location;
    this.hasEncryptionKey = key !== null;
    this.#store = store;
    this.#encryptionKey = key;
  }

  put(name: string, content: ObjectContent, expectedBytes?: number): Promise<void> {
    const frames = packEnvelope(name, content, this.#maxBytesToCompressSynchronously);
    const chunks = this.#encryptionKey === null ? frames : encryptStream(this.#encryptionKey, frames);
    return this.#store.put(name, this.#trackUploadedSize(name, chunks), expectedBytes);
  }

  newHandle(): EnvelopeStore {
    return new EnvelopeStore(
      this.#store.newHandle?.() ?? this.#store,
      this.#encryptionKey,
      this.#maxBytesToCompressSynchronously,
    );
  }

  acknowledgeVolumeChange(): void {
    this.#store.acknowledgeVolumeChange?.();
  }

  async freeBytes(): Promise<number | null> {
    return (await this.#store.freeBytes?.()) ?? null;
  }

  keepsDeletedObjects(): boolean {
    return this.#store.keepsDeletedObjects?.() ?? false;
  }

  uploadedSize(name: string): number | undefined {
    return this.#uploadedSizes.get(name);
  }

  async *get(name: string, unpackWhen?: Promise<void>): AsyncGenerator<Uint8Array> {
    const path = `${this.location}/${name}`;
    let content: ObjectContent = this.#store.get(name);
    if (unpackWhen !== undefined) {
      content = await contentToBuffer(content);
      await unpackWhen;
    }
    await using stored = new ChunkReader(content);
    await using frames = (await isEncrypted(stored))
      ? new ChunkReader(decryptStream(this.#encryptionKey, stored, path))
      : null;
    yield* unpackEnvelope(frames ?? stored, name, path, this.#maxBytesToCompressSynchronously);
  }

  async isObjectEncryptedDifferently(name: string): Promise<boolean> {
    try {
      await using stored = new ChunkReader(this.#store.get(name));
      return await objectEncryptionDiffersFrom(this.#encryptionKey, stored, `${this.location}/${name}`);
    } catch (error) {
      if (error instanceof MissingArchiveKeyError || !(error instanceof RaftKvError)) throw error;
      return false;
    }
  }

  list(prefix: string): Promise<readonly ObjectInfo[]> {
    return this.#store.list(prefix);
  }

  delete(name: string): Promise<void> {
    return this.#store.delete(name);
  }

  async *#trackUploadedSize(name: string, chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    let size = 0;
    for await (const chunk of chunks) {
      size += chunk.length;
      yield chunk;
    }
    const sizes = this.#uploadedSizes.set(name, size);
    if (sizes.size > MAX_REMEMBERED_UPLOAD_SIZES) sizes.delete(sizes.keys().next().value ?? "");
  }
}

async function* packEnvelope(
  name: string,
  content: ObjectContent,
  smallBytes: number,
): AsyncGenerator<Uint8Array> {
  await using reader = new ChunkReader(content);
  const head = encodeZstdSkippableFrame(
    Buffer.from(ENVELOPE_MAGIC),
    Buffer.of(ENVELOPE_FORMAT_VERSION),
    Buffer.from(name),
  );
  let checksum = checksumOf(head);
  let unsent = [head];
  const append = (frame: Buffer, contentLength: number): void => {
    const lengths = uint32Pair(frame.length, contentLength);
    checksum = checksumOf(checksum, lengths, frame);
    unsent.push(encodeZstdSkippableFrame(lengths, checksum), frame);
  };
  while (!(await reader.isAtEnd())) {
    const block = await reader.read(BLOCK_BYTES);
    append(await compressBlock(block, smallBytes), block.length);
    // A short last block is sent together with the end frame, so that a small object takes one write.
    if (block.length < BLOCK_BYTES) break;
    yield Buffer.concat(unsent);
    unsent = [];
  }
  append(Buffer.alloc(0), 0);
  yield Buffer.concat(unsent);
}

async function* unpackEnvelope(
  reader: ChunkReader,
  name: string,
  path: string,
  smallBytes: number,
): AsyncGenerator<Uint8Array> {
  const damage = (what: string): RaftKvError => new RaftKvError("corruption", `${path} ${what}`);
  const take = async (length: number): Promise<Buffer> => {
    const bytes = await reader.read(length);
    if (bytes.length < length) throw damage("is truncated");
    return bytes;
  };
  const start = await take(ZSTD_SKIPPABLE_HEADER_BYTES);
  const isEnvelope =
    start.readUInt32LE(0) === ZSTD_SKIPPABLE_FRAME_MAGIC &&
    start.readUInt32LE(4) <= MAX_ENVELOPE_HEADER_BYTES;
  const head = await take(isEnvelope ? start.readUInt32LE(4) : 0);
  if (head.toString("latin1", 0, ENVELOPE_MAGIC.length) !== ENVELOPE_MAGIC) {
    throw damage("is altered, or is not an object of an archive");
  }
  let checksum = checksumOf(start, head);
  for (let isFirst = true; ; isFirst = false) {
    const blockHead = await take(BLOCK_HEADER_BYTES);
    const lengths = blockHead.subarray(
      ZSTD_SKIPPABLE_HEADER_BYTES,
      ZSTD_SKIPPABLE_HEADER_BYTES + BLOCK_LENGTH_FIELDS_BYTES,
    );
    if (lengths.readUInt32LE(0) > 2 * BLOCK_BYTES)
      throw damage("is altered: a block has an impossible length");
    const frame = await take(lengths.readUInt32LE(0));
    checksum = checksumOf(checksum, lengths, frame);
    if (!blockHead.equals(encodeZstdSkippableFrame(lengths, checksum)))
      throw damage("is altered: a checksum differs");
    // The first block's checksum also covers the header, so the header's format version can be trusted only now. Future
    // formats must therefore keep the layout of that checksum.
    if (isFirst) checkEnvelopeHeader(head, name, path);
    if (frame.length === 0) break;
    const block = await decompressBlock(frame, lengths.readUInt32LE(4), smallBytes).catch(() => null);
    if (block?.length !== lengths.readUInt32LE(4)) throw damage("is altered: a block cannot be decompressed");
    yield block;
  }
  if (!(await reader.isAtEnd())) throw damage("is altered: it has bytes after its end");
}

async function compressBlock(block: Buffer, smallBytes: number): Promise<Buffer> {
  return (block.length <= smallBytes ? Bun.zstdCompressSync : Bun.zstdCompress)(block, ZSTD_OPTIONS);
}

async function decompressBlock(frame: Buffer, length: number, smallBytes: number): Promise<Buffer> {
  return (length <= smallBytes ? Bun.zstdDecompressSync : Bun.zstdDecompress)(frame);
}

function checkEnvelopeHeader(head: Buffer, name: string, path: string): void {
  const version = head[ENVELOPE_MAGIC.length];
  if (version !== ENVELOPE_FORMAT_VERSION) {
    throw new RaftKvError(
      "failedPrecondition",
      `${path} has format ${version}: use a later release of RaftKV`,
    );
  }
  const writtenAs = head.toString("utf8", ENVELOPE_MAGIC.length + 1);
  if (writtenAs === name) return;
  throw new RaftKvError("corruption", `${path} was renamed or swapped: it was written as ${writtenAs}`);
}

function encodeZstdSkippableFrame(...parts: readonly Buffer[]): Buffer {
  const length = parts.reduce((sum, part) => sum + part.length, 0);
  return Buffer.concat([uint32Pair(ZSTD_SKIPPABLE_FRAME_MAGIC, length), ...parts]);
}

function uint32Pair(first: number, second: number): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeUInt32LE(first, 0);
  bytes.writeUInt32LE(second, 4);
  return bytes;
}

function checksumOf(...parts: readonly Buffer[]): Buffer {
  return parts.reduce((hash, part) => hash.update(part), createHash("sha256")).digest();
}
