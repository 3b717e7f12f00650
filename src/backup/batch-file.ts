/**
 * A temporary file for more items than a command should keep in memory.
 *
 *   file = (length of the batch: uint32, the items as v8.serialize writes them)*
 */
import { randomUUID } from "node:crypto";
import { open, rm, type FileHandle } from "node:fs/promises";
import { deserialize, serialize } from "node:v8";
import { assert } from "../base/assert.ts";
import { collectGarbageIfDue } from "./garbage.ts";

const LENGTH_PREFIX_BYTES = 4;

export class SpillFile<Item> implements AsyncDisposable {
  readonly #file: FileHandle;
  #sizeBytes = 0;

  private constructor(file: FileHandle) {
    this.#file = file;
  }

  /** Creates the file and unlinks it at once, so that even a killed command leaves no keys or values on disk. */
  static async create<Item>(directory: string): Promise<SpillFile<Item>> {
    const path = `${directory}/raftkv-batches-${randomUUID().slice(0, 8)}.tmp`;
    const file = await open(path, "ax+", 0o600);
    await rm(path);
    return new SpillFile(file);
  }

  /** The file's size, which is also the offset at which the next batch will be appended. */
  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  async append(items: readonly Item[]): Promise<void> {
    if (items.length === 0) return;
    const batch = serialize(items);
    const bytes = Buffer.concat([Buffer.alloc(LENGTH_PREFIX_BYTES), batch]);
    bytes.writeUInt32LE(batch.length);
    await this.#file.appendFile(bytes);
    this.#sizeBytes += bytes.length;
    collectGarbageIfDue(bytes.length);
  }

  /** Yields the batches between two file offsets, oldest first. Each batch has the items that were appended together. */
  async *batches(start: number = 0, end: number = this.#sizeBytes): AsyncGenerator<readonly Item[]> {
    for (let at = start; at < end;) {
      const length = (await this.#read(at, LENGTH_PREFIX_BYTES)).readUInt32LE();
      yield deserialize(await this.#read(at + LENGTH_PREFIX_BYTES, length)) as readonly Item[];
      collectGarbageIfDue(length);
      at += LENGTH_PREFIX_BYTES + length;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#file.close();
  }

  async #read(position: number, length: number): Promise<Buffer> {
    const { buffer, bytesRead } = await this.#file.read(Buffer.allocUnsafe(length), 0, length, position);
    assert(bytesRead === length, "a temporary file is shorter than what was written");
    return buffer;
  }
}
