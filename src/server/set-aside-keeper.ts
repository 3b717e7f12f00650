/**
 * Deletes a member's set-aside files, after verifying every value in the files that replaced them (rule P15). Unless
 * disk space is low, the latest `MAX_RETAINED_DIRECTORIES` directories are kept for a day, so that an operator can undo
 * a repair. A sole voter has no other member to confirm that its current files are complete. Its set-aside files may
 * hold the only copy of some data, so it keeps them, except for directories with nothing but garbage-collected
 * segments.
 *
 * The history from before a revision jump stays until disk space is low, when the store would compact it too. It goes
 * without a verification, which would take so long that writes are refused meanwhile.
 *
 * Files that may contain writes missing from the cluster are never deleted. `raftkv check` reports them until an
 * operator removes them.
 */
import { remoteFileChunkReader } from "../api/peer/member-files.ts";
import { nullIfRaftKvError } from "../base/errors.ts";
import { pause } from "../base/clock.ts";
import { findMemberById, votersOf } from "../engine/raft/configuration.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { findDamagedValues } from "../engine/storage/rebuild/checkpoint-verification.ts";
import { localFileChunkReader } from "../engine/storage/rebuild/file-source.ts";
import {
  deleteSetAsideDirectory,
  listSetAsideDirectories,
  hasOnlyGarbageCollectedFiles,
  hasEvidenceOfLostLogTail,
  holdsHistory,
} from "../engine/storage/rebuild/set-aside.ts";
import {
  type LineageOfSetAsideFiles,
  mayHaveWritesMissingFromCluster,
  readLineageOfSetAsideFiles,
} from "../engine/storage/recovery/former-history.ts";
import { listServerIdsOnDisk, serverPaths, type ServerPaths } from "../engine/storage/server-files.ts";
import type { Engine } from "./engine.ts";
import type { MemberFiles } from "./files.ts";
import { deleteRemovedMemberFiles, listRemovedMemberFiles } from "./lifecycle/facts/own-files.ts";
import type { MemberComponents } from "./options.ts";
import type { SetAsideDirForOperatorReview } from "./recording/incidents.ts";
import { readValueForRepair } from "../engine/kv/store/value-copy.ts";

const CLEANUP_POLL_MS = 1000;
/**
 * The delay before the next scan, after a scan that found no set-aside files or could not confirm that the member's
 * current data is intact.
 */
const RESCAN_DELAY_MS = 10_000;
const RETENTION_MS = 24 * 60 * 60 * 1000;
const MAX_RETAINED_DIRECTORIES = 2;
/**
 * Matches the names of set-aside data directories. They are created by own-files.ts, etcd-files/member-directory.ts and
 * frontend/supervisor/stopped-servers.ts.
 */
const SET_ASIDE_DIRECTORY_PATTERN = /^(?:raftkv-(?:removed|replaced|set-aside)-|server_(\d+)\.replaced-)/;

interface SetAsideDirectory extends SetAsideDirForOperatorReview {
  /** Reads the lineage of each member's files in the directory, including nested set-aside directories. */
  readonly readLineages: () => Promise<readonly LineageOfSetAsideFiles[]>;
  /** The cached result of `readLineages`; null until that call has succeeded. */
  cachedLineages: readonly LineageOfSetAsideFiles[] | null;
}

export class SetAsideFileCleaner {
  readonly #memberComponents: MemberComponents;
  readonly #memberFiles: MemberFiles;
  readonly #engine: Pick<Engine, "node" | "machine">;
  readonly #filePaths: ServerPaths;
  /** When this process first saw each set-aside directory, by path. */
  readonly #firstSeenAtMs = new Map<string, number>();
  /** The segments already verified in the current pass over the checkpoint. */
  readonly #verifiedSegments = new Set<string>();
  /** Whether all values in the member's current files were found intact, so that no repair needs the set-aside files. */
  #areCurrentFilesKnownIntact = false;
  /** The set-aside directories, by path. */
  #directories = new Map<string, SetAsideDirectory>();

  constructor(process: MemberComponents, member: MemberFiles, engine: Pick<Engine, "node" | "machine">) {
    this.#memberComponents = process;
    this.#memberFiles = member;
    this.#engine = engine;
    this.#filePaths = serverPaths(process.options.stateDirectory, process.options.id);
    process.incidents.setAsideDirsForOperatorReview = () =>
      [...this.#directories.values()].filter((each) => this.#needsOperatorReview(each));
  }

  /**
   * Lists the set-aside directories without reading them. Called before the member serves, so that an early `raftkv
   * check` cannot miss them.
   */
  async refreshDirectoryList(): Promise<void> {
    const { fs, identity } = this.#memberFiles;
    const { stateDir, serverId } = this.#filePaths;
    const { configuration } = this.#engine.node.status();
    const found = new Map<string, SetAsideDirectory>();
    const add = (
      path: string,
      kind: SetAsideDirForOperatorReview["kind"],
      clusterId: string | null,
    ): void => {
      const read = (): Promise<readonly LineageOfSetAsideFiles[]> =>
        readLineagesOfSetAsideFiles(fs, path, clusterId);
      found.set(
        path,
        this.#directories.get(path) ?? { path, kind, readLineages: read, cachedLineages: null },
      );
    };
    for (const name of (await fs.listDirectory(stateDir)) ?? []) {
      const match = SET_ASIDE_DIRECTORY_PATTERN.exec(name);
      // Skip directories that belong to other current members. Members that a frontend starts share one state
      // directory.
      const owner = Number(match?.[1] ?? serverId);
      if (match === null || (owner !== serverId && findMemberById(configuration, owner) !== null)) continue;
      add(`${stateDir}/${name}`, "writes", name.startsWith("raftkv-replaced-") ? null : identity.clusterId);
    }
    for (const aside of await listSetAsideDirectories(fs, this.#filePaths)) {
      if (hasEvidenceOfLostLogTail(fs, aside)) add(aside.stateDir, "lostEnd", null);
      else if (fs.exists(aside.stateFile) && !holdsHistory(fs, aside))
        add(aside.stateDir, "writes", identity.clusterId);
    }
    this.#directories = found;
  }

  #needsOperatorReview({ path, kind, cachedLineages }: SetAsideDirectory): boolean {
    if (this.#memberFiles.fs.uniqueFileIdOf(path) === null) return false;
    if (kind === "lostEnd" || cachedLineages === null) return true;
    const { node, machine } = this.#engine;
    const { abstains, leaderId } = node.status();
    const isCaughtUp = !abstains && leaderId !== null;
    return cachedLineages.some((history) => mayHaveWritesMissingFromCluster(history, machine, isCaughtUp));
  }

  /** Deletes redundant set-aside files periodically, until `stop` is aborted. */
  async run(stop: AbortSignal): Promise<void> {
    while (!stop.aborted)
      await pause(
        this.#memberComponents.system.clock,
        (await this.#deleteRedundantDirectories(stop).catch(nullIfRaftKvError)) ?? RESCAN_DELAY_MS,
      );
  }

  /** Deletes the set-aside directories that are no longer needed. Resolves to the milliseconds to wait before the next call. */
  async #deleteRedundantDirectories(stop: AbortSignal): Promise<number> {
    const { fs, diskSpace } = this.#memberFiles;
    const { log, system, incidents } = this.#memberComponents;
    const { intent, stateDirectory } = this.#memberComponents.options;
    await this.#deleteHistoriesIfSpaceIsLow();
    await this.refreshDirectoryList();
    for (const each of this.#directories.values())
      each.cachedLineages ??= await each.readLineages().catch(nullIfRaftKvError);
    const removed =
      intent.kind === "automatic"
        ? await listRemovedMemberFiles({ fs, stateDirectory }, this.#memberFiles.identity.clusterId)
        : [];
    const all = [...removed, ...(await listSetAsideDirectories(fs, this.#filePaths))];
    if (all.length === 0) return RESCAN_DELAY_MS;
    const nowMs = system.clock.nowMs();
    const histories = new Set(all.filter((each) => holdsHistory(fs, each)));
    const others = all.filter((each) => !histories.has(each));
    for (const aside of all.filter((each) => !this.#firstSeenAtMs.has(each.stateDir))) {
      const { stateDir } = aside;
      if (histories.has(aside))
        log.info("this member keeps its history from before a jump of the revision", { directory: stateDir });
      else log.warn("this member keeps files that it has set aside", { directory: stateDir });
      this.#firstSeenAtMs.set(stateDir, nowMs);
      this.#areCurrentFilesKnownIntact = false;
    }
    const { abstains, configuration, leaderId } = this.#engine.node.status();
    const needsSpace = diskSpace.isFull || diskSpace.isNearlyFull || diskSpace.lackedSpaceForSnapshot;
    const isOld = ({ stateDir }: ServerPaths): boolean =>
      nowMs - (this.#firstSeenAtMs.get(stateDir) ?? nowMs) >= RETENTION_MS;
    const mayDelete = ({ stateDir }: ServerPaths): boolean =>
      !incidents.setAsideDirsForOperatorReview().some(({ path }) => path === stateDir);
    const unwanted = others
      .filter((each, at) => needsSpace || at < others.length - MAX_RETAINED_DIRECTORIES || isOld(each))
      .filter((each) => votersOf(configuration).length > 1 || hasOnlyGarbageCollectedFiles(fs, each))
      .filter(mayDelete);
    if (
      leaderId === null ||
      (abstains && !needsSpace) ||
      (unwanted.length === 0 && this.#areCurrentFilesKnownIntact)
    )
      return CLEANUP_POLL_MS;
    const isProven = await (abstains
      ? verifyLeaderCheckpoint(
          this.#memberComponents,
          this.#memberFiles,
          this.#engine.node,
          this.#verifiedSegments,
        )
      : this.#isOwnStateIntact());
    if (!isProven || stop.aborted) return RESCAN_DELAY_MS;
    this.#areCurrentFilesKnownIntact = !abstains;
    this.#verifiedSegments.clear();
    // Check `mayDelete` again, because the member kept applying entries during the verification. If the new entries
    // differ from those in a set-aside directory, that directory has writes that the cluster lacks.
    for (const aside of unwanted.filter(mayDelete)) {
      if (removed.includes(aside)) await deleteRemovedMemberFiles(fs, aside);
      else await deleteSetAsideDirectory(fs, aside, "verifiedCopy");
      this.#firstSeenAtMs.delete(aside.stateDir);
      log.info("deleted set-aside files, after reading every value of their replacement", {
        directory: aside.stateDir,
      });
    }
    return CLEANUP_POLL_MS;
  }

  async #deleteHistoriesIfSpaceIsLow(): Promise<void> {
    const { fs, diskSpace } = this.#memberFiles;
    const { node, machine } = this.#engine;
    // Before it can delete old segments, the store may have to copy all that it has.
    const isLow =
      diskSpace.lacksSpaceForWritesOrSnapshot || diskSpace.availableBytes < machine.store.liveAndHistoryBytes;
    if (!isLow || node.health.damagedValueCount > 0) return;
    for (const aside of await listSetAsideDirectories(fs, this.#filePaths)) {
      if (!holdsHistory(fs, aside)) continue;
      await deleteSetAsideDirectory(fs, aside, "covered");
      this.#memberComponents.log.warn(
        "disk space is low: deleted the history from before a jump of the revision",
        {
          directory: aside.stateDir,
        },
      );
    }
  }

  async #isOwnStateIntact(): Promise<boolean> {
    const { node, machine } = this.#engine;
    const damaged = await findDamagedValues(
      localFileChunkReader(this.#memberFiles.fs, this.#filePaths),
      this.#verifiedSegments,
    );
    // Read each damaged value through the store, which triggers its repair.
    for (const name of damaged) readValueForRepair(machine.store, name);
    return (
      damaged.length === 0 &&
      node.health.damagedValueCount === 0 &&
      (await node.awaitLinearizableRead()).kind === "ready"
    );
  }
}

async function readLineagesOfSetAsideFiles(
  fs: FileSystem,
  path: string,
  clusterId: string | null,
): Promise<readonly LineageOfSetAsideFiles[]> {
  const histories: LineageOfSetAsideFiles[] = [];
  for (const id of await listServerIdsOnDisk(fs, path)) {
    const files = serverPaths(path, id);
    const nested = (await listSetAsideDirectories(fs, files)).filter(
      (each) => fs.exists(each.stateFile) && !holdsHistory(fs, each),
    );
    for (const each of [files, ...nested])
      histories.push(await readLineageOfSetAsideFiles(fs, each, clusterId));
  }
  return histories;
}

/**
 * Reads the leader's checkpoint remotely, and resolves to whether all its values are intact. A member needs this if it
 * must delete its own files to make space for that checkpoint. Rejects with RaftKvError.
 */
export async function verifyLeaderCheckpoint(
  { authenticator, addresses }: MemberComponents,
  { identity }: MemberFiles,
  node: Engine["node"],
  verifiedSegments: Set<string>,
): Promise<boolean> {
  const { leaderId, configuration } = node.status();
  const leader = leaderId === null ? null : findMemberById(configuration, leaderId);
  if (leader === null) return false;
  using remote = remoteFileChunkReader(
    authenticator.privilegedDialer,
    addresses.addressToDial(leader),
    identity.clusterId,
  );
  return (await findDamagedValues(remote.source, verifiedSegments)).length === 0;
}
