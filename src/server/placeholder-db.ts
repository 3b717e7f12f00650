/**
 * Maintains a placeholder for etcd's `member` directory, which scripts delete or move to reset a member
 * (etcd-files/member-directory.ts).
 */
import { createLogger, type Logger } from "../base/observability/logger.ts";
import { FIRST_CLUSTER_VERSION } from "../engine/kv/cluster-version.ts";
import type { KvStateMachine } from "../engine/kv/state-machine.ts";
import { moveDataFilesToMatchPlaceholder, writePlaceholderDb } from "../etcd-files/member-directory.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { REAL_OPERATING_SYSTEM } from "./system.ts";

/**
 * Sets the server's files aside if etcd's `member` directory was removed. Restores the files if that directory was put
 * back. Rejects with the errors of `moveDataFilesToMatchPlaceholder`.
 */
export async function reconcileWithEtcdMemberDir(
  fs: FileSystem,
  directory: string,
  needsData: boolean,
): Promise<void> {
  const { directoryOfSetAsideFiles, originOfRestoredFiles } = await moveDataFilesToMatchPlaceholder(
    fs,
    directory,
    newShortRandomId(),
    needsData,
  );
  const log = createLogger("server");
  if (directoryOfSetAsideFiles !== null) {
    const how =
      'To get the data again, put the old "member" back, or see "Runbooks" in the manual. To free its disk space, delete the directory in setAside';
    log.warn(`"member" was deleted or replaced, so the data of this member is set aside. ${how}`, {
      setAside: directoryOfSetAsideFiles,
    });
  }
  if (originOfRestoredFiles !== null)
    log.warn('"member" was put back, and so is its data', { from: originOfRestoredFiles });
}

/**
 * Writes a placeholder for etcd's `member` directory once the cluster version exceeds `FIRST_CLUSTER_VERSION`. Until then a
 * downgrade to release 0.1 must remain possible, and release 0.1 refuses a data directory with the placeholder.
 */
export class PlaceholderDb {
  readonly #fs: FileSystem;
  readonly #directory: string;
  readonly #machine: Pick<KvStateMachine, "clusterInfo">;
  readonly #log: Logger;
  #writePromise: Promise<void> | null = null;

  constructor(fs: FileSystem, directory: string, machine: Pick<KvStateMachine, "clusterInfo">, log: Logger) {
    this.#fs = fs;
    this.#directory = directory;
    this.#machine = machine;
    this.#log = log;
  }

  /** Writes the placeholder once, when the cluster version allows it. Returns null until then. The promise never rejects. */
  writeOnceIfClusterVersionAllows(): Promise<void> | null {
    if (this.#writePromise === null && this.#machine.clusterInfo.version > FIRST_CLUSTER_VERSION)
      this.#writePromise = this.#write();
    return this.#writePromise;
  }

  async #write(): Promise<void> {
    try {
      await writePlaceholderDb(this.#fs, this.#directory, newShortRandomId());
    } catch (error) {
      const risk = "deleting it does not wipe this member, and etcd would start here with an empty store";
      this.#log.error(`"member" was not written. Until the next start, ${risk}`, { error });
    }
  }
}

function newShortRandomId(): string {
  return REAL_OPERATING_SYSTEM.randomId().slice(-12);
}
