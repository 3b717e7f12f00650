/** The files of a scratch member. They are in memory, and nothing is durable. */
import { basename, dirname } from "node:path";
import { defined } from "../../base/assert.ts";
import type { Clock } from "../../engine/node/clock.ts";
import {
  buffersOf,
  type Appended,
  type AppendFile,
  type FileSystem,
  type ReadFile,
} from "../../engine/storage/fs/file-system.ts";

export function scratchFiles(clock: Clock): FileSystem {
  const files = new Map<string, ScratchFile>();
  const directories = new Set<string>(["/"]);
  const has = (path: string): boolean => files.has(path) || directories.has(path);
  const sync = (): Promise<void> => nextTurn(clock);
  return {
    bootId: () => "scratch",
    exists: has,
    identityOf: (path) => (has(path) ? path : null),
    stampOf: (path) => (has(path) ? { id: "scratch", createdMs: 0, modifiedMs: 0, changedMs: 0 } : null),
    readFile: async (path) => files.get(path)?.read(0, Infinity) ?? null,
    async writeFile(path, data) {
      const file = new ScratchFile(clock);
      file.overwrite(data);
      files.set(path, file);
    },
    syncFile: sync,
    async rename(from, to) {
      files.set(to, defined(files.get(from), `${from} exists`));
      files.delete(from);
    },
    removeFile: async (path) => void files.delete(path),
    removeDirectory: async () => {},
    makeDirectory: async (path) => void directories.add(path),
    async listDirectory(path) {
      if (!directories.has(path)) return null;
      const inside = [...files.keys(), ...directories].filter((each) => dirname(each) === path);
      return inside.map((each) => basename(each)).toSorted();
    },
    syncDirectory: sync,
    openRead: async (path) => files.get(path) ?? null,
    openAppend: async (path) => files.getOrInsertComputed(path, () => new ScratchFile(clock)),
    lock: async () => ({ release: async () => {} }),
  };
}

/** Copies all bytes, because their buffers return to pools that the real member uses, too. */
class ScratchFile implements AppendFile, ReadFile {
  size = 0;
  readonly #clock: Clock;
  #bytes: Buffer = Buffer.alloc(0);

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  async append(data: Appended): Promise<void> {
    for (const bytes of buffersOf(data)) this.#write(bytes, this.size);
  }

  overwrite(data: Uint8Array): void {
    this.#write(data, 0);
  }

  async read(offset: number, maxBytes: number): Promise<Uint8Array> {
    return Buffer.from(this.#view(offset, maxBytes));
  }

  readInto(target: Uint8Array, at: number, maxBytes: number, offset: number): number {
    return this.#view(offset, maxBytes).copy(target, at);
  }

  sync(): Promise<void> {
    return nextTurn(this.#clock);
  }

  async truncate(size: number): Promise<void> {
    this.size = size;
  }

  async pad(): Promise<void> {}

  async close(): Promise<void> {}

  #view(offset: number, maxBytes: number): Buffer {
    return this.#bytes.subarray(offset, Math.min(this.size, offset + maxBytes));
  }

  #write(bytes: Uint8Array, offset: number): void {
    this.size = Math.max(this.size, offset + bytes.length);
    if (this.size > this.#bytes.length) this.#bytes = Buffer.concat([this.#bytes], 2 * this.size);
    this.#bytes.set(bytes, offset);
  }
}

function nextTurn(clock: Clock): Promise<void> {
  return new Promise((resolve) => clock.defer(resolve));
}
