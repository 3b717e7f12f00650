/**
 * Saves a standby's data before a snapshot of its source replaces it (rule Y4). Nothing proves that such a snapshot has
 * all of the standby's writes, so the copy may be the only one. It is an ordinary backup file in the data directory:
 *
 *   standby-<cluster id>-<log index of the previous load>-<revision>.backup
 *
 * The name identifies the data, so a load that is repeated makes no second copy.
 */
import type { StandbyCopyKeeper } from "../api/native/standby-service.ts";
import { chunksByOffset, verifySnapshot } from "../backup/download/snapshot-download.ts";
import { raceTimer, type Clock } from "../base/clock.ts";
import { RaftKvError, raftKvErrorOrRethrow } from "../base/errors.ts";
import { TempFileWriter } from "../engine/storage/fs/draft-file.ts";
import { removeFile, renameOver } from "../engine/storage/fs/removal.ts";
import type { SnapshotSource } from "../engine/storage/snapshot/snapshot-stream.ts";
import type { Logger } from "../base/observability/logger.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";
import type { DiskSpace } from "../engine/node/maintenance/disk-space.ts";
import type { Node } from "../engine/node/node.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";

const COPIES_TO_KEEP = 3;
const CHUNK_BYTES = 256 * 1024;
/** How long a call waits for the copy. The caller then asks again, so that no deadline depends on the size. */
const WAIT_MS = 1000;

interface StandbyMember {
  readonly node: Pick<Node, "maintenance" | "status">;
  readonly machine: StateReader;
  readonly fs: FileSystem;
  readonly diskSpace: DiskSpace;
  readonly stateDirectory: string;
  readonly clusterId: string;
  readonly clock: Clock;
  readonly log: Logger;
}

/** Runs in a member of the standby, unlike the rest of this folder. */
export class StandbyCopies implements StandbyCopyKeeper {
  readonly #member: StandbyMember;
  /** The copy that is being written, or whose failure no caller has been told yet. */
  #saving: Promise<RaftKvError | void> | null = null;

  constructor(member: StandbyMember) {
    this.#member = member;
  }

  async keepCopy(): Promise<string | null> {
    const { clusterInfo, store } = this.#member.machine;
    const name = `${this.#prefix}${clusterInfo.standby?.loadIndex ?? 0}-${store.revision}.backup`;
    const path = `${this.#member.stateDirectory}/${name}`;
    if (this.#saving === null && this.#member.fs.exists(path)) return path;
    const saving = (this.#saving ??= this.#save(path).catch(raftKvErrorOrRethrow));
    const outcome = await raceTimer<RaftKvError | void | "unfinished">(
      this.#member.clock,
      WAIT_MS,
      () => saving,
      () => "unfinished",
    );
    if (outcome === "unfinished") return null;
    if (this.#saving === saving) this.#saving = null;
    if (outcome instanceof RaftKvError) throw outcome;
    return this.#member.fs.exists(path) ? path : null;
  }

  get #prefix(): string {
    return `standby-${encodeURIComponent(this.#member.clusterId)}-`;
  }

  async #save(path: string): Promise<void> {
    const { maintenance } = this.#member.node;
    await maintenance.takeSnapshot();
    const source = await maintenance.openSnapshot();
    if (source === null) throw new RaftKvError("unavailable", "the snapshot was replaced; retry");
    await this.#write(source, path).finally(() => source.close());
    this.#member.log.warn("the standby's data is saved, because a snapshot of its source will replace it", {
      file: path,
    });
    await this.#deleteOldestCopies();
  }

  async #write(source: SnapshotSource, path: string): Promise<void> {
    const { fs, diskSpace, stateDirectory, node } = this.#member;
    const { id } = node.status();
    // Leave as much again, so that the copy does not fill the disk of a running member.
    const neededBytes = 2 * source.info.totalBytes;
    if (neededBytes > diskSpace.availableBytes) {
      const what = `member ${id} needs ${neededBytes} bytes of free disk space in ${stateDirectory}`;
      throw new RaftKvError("failedPrecondition", what);
    }
    const draft = await TempFileWriter.create(fs, `${stateDirectory}/standby_${id}.tmp`);
    try {
      const readAt = (offset: number): Promise<Uint8Array> => source.read(offset, CHUNK_BYTES);
      for await (const chunk of verifySnapshot(
        "this member",
        source.info,
        chunksByOffset(source.info.totalBytes, readAt),
      ))
        await draft.append(chunk);
      await draft.finish();
      // Members that share a directory may save the same data.
      await renameOver(fs, draft.path, path, "verifiedCopy");
    } catch (error) {
      await draft.abandon();
      throw error;
    }
    await fs.syncDirectory(stateDirectory);
  }

  async #deleteOldestCopies(): Promise<void> {
    const { fs, stateDirectory } = this.#member;
    const copies = ((await fs.listDirectory(stateDirectory)) ?? []).flatMap((name) => {
      const match =
        name.startsWith(this.#prefix) && /^(\d+)-(\d+)\.backup$/.exec(name.slice(this.#prefix.length));
      return match ? [{ name, loadIndex: Number(match[1]), revision: Number(match[2]) }] : [];
    });
    // A copy from before a load that failed is covered by the next copy of the same load, and must not push out others.
    const lastOfEachLoad = [...Map.groupBy(copies, ({ loadIndex }) => loadIndex).values()]
      .flatMap((group) => group.toSorted((a, b) => a.revision - b.revision).slice(-1))
      .toSorted((a, b) => a.loadIndex - b.loadIndex);
    const kept = new Set(lastOfEachLoad.slice(-COPIES_TO_KEEP));
    for (const { name } of copies.filter((copy) => !kept.has(copy))) {
      await removeFile(fs, `${stateDirectory}/${name}`, "requested");
      this.#member.log.info("deleted an old copy of the standby's data", { file: name });
    }
    await fs.syncDirectory(stateDirectory);
  }
}
