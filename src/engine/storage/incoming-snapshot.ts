import { RaftKvError } from "../../base/errors.ts";
import { FIRST_VERSION } from "../kv/cluster-version.ts";
import { DraftFile } from "./draft-file.ts";
import type { FileSystem } from "./file-system.ts";
import { readSnapshotFile } from "./snapshot-file.ts";
import { isSameSnapshot, type SnapshotContent, type SnapshotInfo, type IncomingSnapshot } from "./store.ts";

/** Collects a snapshot file that a leader sends. */
export class IncomingSnapshotFile implements IncomingSnapshot {
  readonly info: SnapshotInfo;
  /** Whether the finished snapshot has a cluster version above the first. */
  isRaised = false;
  readonly #fs: FileSystem;
  readonly #clusterId: string;
  readonly #file: DraftFile;

  private constructor(fs: FileSystem, clusterId: string, info: SnapshotInfo, file: DraftFile) {
    this.info = info;
    this.#fs = fs;
    this.#clusterId = clusterId;
    this.#file = file;
  }

  /** Starts the file at `path`. Rejects with RaftKvError "io" or "diskFull". */
  static async create(
    fs: FileSystem,
    path: string,
    clusterId: string,
    info: SnapshotInfo,
  ): Promise<IncomingSnapshotFile> {
    return new IncomingSnapshotFile(fs, clusterId, info, await DraftFile.create(fs, path));
  }

  get path(): string {
    return this.#file.path;
  }

  get size(): number {
    return this.#file.size;
  }

  append(data: Uint8Array): Promise<void> {
    return this.#file.append(data);
  }

  async finish(): Promise<SnapshotContent> {
    await this.#file.finish();
    const content = await readSnapshotFile(this.#fs, this.path);
    if (content.clusterId !== this.#clusterId) {
      throw new RaftKvError("failedPrecondition", `${this.path}: belongs to cluster ${content.clusterId}`);
    }
    if (!isSameSnapshot(content.info, this.info)) {
      const [received, announced] = [content.info, this.info].map((info) => JSON.stringify(info));
      throw new RaftKvError("corruption", `${this.path}: received ${received} instead of ${announced}`);
    }
    this.isRaised = content.state.clusterInfo.version > FIRST_VERSION;
    return content;
  }

  abandon(): Promise<void> {
    return this.#file.abandon();
  }
}
