import { crc32 } from "node:zlib";

import { requireDefined } from "../../../base/assert.ts";
import { TempFileWriter } from "../fs/draft-file.ts";
import type { FileSystem } from "../fs/file-system.ts";
import type { SizeAndChecksum } from "../../kv/store/value-segment.ts";
import {
  encodeSnapshotTrailer,
  encodeSnapshotHeader,
  encodeSection,
  type SnapshotHeader,
} from "./snapshot-file.ts";

/** Writes a snapshot file (snapshot-file.ts) of this server's own state. Its methods are those of SnapshotWriter. */
export class SnapshotFileWriter {
  readonly #file: TempFileWriter;
  #sectionCount = 0;
  /** The CRC-32 of all bytes written so far. */
  #checksum = 0;
  #sizeAndChecksum: SizeAndChecksum | null = null;

  private constructor(file: TempFileWriter) {
    this.#file = file;
  }

  /** Starts the file at `path`. Rejects with RaftKvError "io" or "diskFull", and then leaves no file. */
  static async create(fs: FileSystem, path: string, header: SnapshotHeader): Promise<SnapshotFileWriter> {
    const writer = new SnapshotFileWriter(await TempFileWriter.create(fs, path));
    try {
      await writer.#write(encodeSnapshotHeader(header));
    } catch (error) {
      await writer.abandon();
      throw error;
    }
    return writer;
  }

  /** The size and checksum of the finished file. */
  get sizeAndChecksum(): SizeAndChecksum {
    return requireDefined(this.#sizeAndChecksum, "the snapshot is finished");
  }

  async append(section: string): Promise<void> {
    await this.#write(encodeSection(section));
    this.#sectionCount += 1;
  }

  async finish(): Promise<void> {
    await this.#write(encodeSnapshotTrailer(this.#sectionCount, this.#checksum));
    await this.#file.finish();
    this.#sizeAndChecksum = { size: this.#file.size, checksum: this.#checksum };
  }

  abandon(): Promise<void> {
    return this.#file.abandon();
  }

  async #write(line: Buffer): Promise<void> {
    await this.#file.append(line);
    this.#checksum = crc32(line, this.#checksum);
  }
}
