/**
 * The steps of an undo in a temporary file. Memory does not grow with the plan, the writes are exactly those that the user has
 * agreed to, and a compaction cannot take the old values away in the middle of them.
 *
 *   file = (length of the batch: uint32, the steps as v8.serialize writes them)*
 */
import { randomUUID } from "node:crypto";
import { open, rm, type FileHandle } from "node:fs/promises";
import { deserialize, serialize } from "node:v8";
import { assert } from "../../base/assert.ts";
import type { UndoStep } from "./undo-step.ts";

const LENGTH_BYTES = 4;

export class PlanFile implements AsyncDisposable {
  readonly #file: FileHandle;
  #size = 0;

  private constructor(file: FileHandle) {
    this.#file = file;
  }

  /** The file has values, so it loses its name at once: not even a killed command leaves it behind. */
  static async create(directory: string): Promise<PlanFile> {
    const path = `${directory}/raftkv-undo-${randomUUID().slice(0, 8)}.tmp`;
    const file = await open(path, "ax+", 0o600);
    await rm(path);
    return new PlanFile(file);
  }

  async append(steps: readonly UndoStep[]): Promise<void> {
    if (steps.length === 0) return;
    const batch = serialize(steps);
    const bytes = Buffer.concat([Buffer.alloc(LENGTH_BYTES), batch]);
    bytes.writeUInt32LE(batch.length);
    await this.#file.appendFile(bytes);
    this.#size += bytes.length;
  }

  /** Yields the steps as they were appended. */
  async *batches(): AsyncGenerator<readonly UndoStep[]> {
    for (let at = 0; at < this.#size;) {
      const length = (await this.#read(at, LENGTH_BYTES)).readUInt32LE();
      yield deserialize(await this.#read(at + LENGTH_BYTES, length)) as readonly UndoStep[];
      at += LENGTH_BYTES + length;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#file.close();
  }

  async #read(position: number, length: number): Promise<Buffer> {
    const { buffer, bytesRead } = await this.#file.read(Buffer.allocUnsafe(length), 0, length, position);
    assert(bytesRead === length, "the plan's file is shorter than what was written");
    return buffer;
  }
}
