import { crc32 } from "node:zlib";

import { defined } from "../../base/assert.ts";
import { DraftFile } from "./draft-file.ts";
import type { FileSystem } from "./file-system.ts";
import { checksumText } from "./text-record.ts";
import { encodeEnd, encodeSnapshotHeader, encodeSection, type SnapshotHeader } from "./snapshot-file.ts";
import type { SnapshotInfo, SnapshotWriter } from "./store.ts";

/** Writes a snapshot file (snapshot-file.ts) of this server's own state. */
export class SnapshotFileWriter implements SnapshotWriter {
  readonly #header: SnapshotHeader;
  readonly #file: DraftFile;
  #sections = 0;
  /** Of every byte so far. */
  #checksum = 0;
  #info: SnapshotInfo | null = null;

  private constructor(header: SnapshotHeader, file: DraftFile) {
    this.#header = header;
    this.#file = file;
  }

  /** Starts the file at `path`. Rejects with RaftKvError "io" or "diskFull", and then leaves no file. */
  static async create(fs: FileSystem, path: string, header: SnapshotHeader): Promise<SnapshotFileWriter> {
    const writer = new SnapshotFileWriter(header, await DraftFile.create(fs, path));
    try {
      await writer.#write(encodeSnapshotHeader(header));
    } catch (error) {
      await writer.abandon();
      throw error;
    }
    return writer;
  }

  get path(): string {
    return this.#file.path;
  }

  /** The finished snapshot. */
  get info(): SnapshotInfo {
    return defined(this.#info, "the snapshot is finished");
  }

  async append(section: string): Promise<void> {
    await this.#write(encodeSection(section));
    this.#sections += 1;
  }

  async finish(): Promise<void> {
    await this.#write(encodeEnd(this.#sections, this.#checksum));
    await this.#file.finish();
    this.#info = {
      position: this.#header.position,
      totalBytes: this.#file.size,
      checksum: checksumText(this.#checksum),
    };
  }

  abandon(): Promise<void> {
    return this.#file.abandon();
  }

  async #write(line: Buffer): Promise<void> {
    await this.#file.append(line);
    this.#checksum = crc32(line, this.#checksum);
  }
}
