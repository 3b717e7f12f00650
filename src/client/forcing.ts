/**
 * --force-new-cluster: the survivor of a cluster that has lost its majority goes on alone (storage/recovery/forced-cluster.ts).
 *
 * A service manager starts a server with the same flags every time. If the flag acted at each start, it would take the server out of
 * the cluster that has since grown around it. So it acts only if the previous start did not have it (B6). An empty file records that:
 * it is durable before the server serves, and a start without the flag deletes it.
 */
import { randomUUID } from "node:crypto";
import { dirname } from "node:path";
import type { Authenticator } from "../auth/identity.ts";
import { RaftKvError } from "../base/errors.ts";
import type { Logger } from "../base/observability/logger.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import { makeDirectoryDurably } from "../engine/storage/fs/durable-files.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { forceServerStorage, type FormerCluster } from "../engine/storage/recovery/forced-cluster.ts";
import { probeAll } from "../net/probe.ts";
import type { Addresses } from "./addresses.ts";
import { removeFile } from "../engine/storage/fs/removal.ts";

const STATUS_TIMEOUT_MS = 1000;

const LOST_WRITES =
  "forced a new cluster of one member. Writes that only the lost members had are gone, even if they were acknowledged. " +
  "Remove --force-new-cluster, and add members with empty directories";

const UNBUMPED_RISK =
  "the revisions of lost writes will be used again for other writes. Watchers and caches that know them, such as those of " +
  "Kubernetes, miss changes without an error. Restart all clients, or force with --bump-revision 1000000000 --mark-compacted";

export interface ForcedStart {
  /** What is added to the revision. */
  readonly bump: number;
}

interface SurvivingServer {
  readonly fs: FileSystem;
  readonly stateDirectory: string;
  readonly id: MemberId;
  readonly addresses: Addresses;
  readonly authenticator: Authenticator;
}

/** Records that the last start of a server or a frontend had --force-new-cluster. */
export class ForceMark {
  readonly #fs: FileSystem;
  readonly #path: string;

  constructor(fs: FileSystem, stateDirectory: string, owner: MemberId | "frontend") {
    this.#fs = fs;
    this.#path = `${stateDirectory}/${owner === "frontend" ? owner : `server_${owner}`}.forced`;
  }

  get isSet(): boolean {
    return this.#fs.exists(this.#path);
  }

  /** Returns whether the flag is new. Logs that it is ignored otherwise. */
  admitsFlag(log: Logger): boolean {
    if (!this.#fs.exists(this.#path)) return true;
    const how = `Remove the flag. To force a new cluster again, delete ${this.#path} first`;
    log.warn(`--force-new-cluster is ignored, because the previous start had it, too. ${how}`);
    return false;
  }

  async set(): Promise<void> {
    await makeDirectoryDurably(this.#fs, dirname(this.#path));
    await this.#fs.writeFile(this.#path, new Uint8Array());
    await this.#fs.syncDirectory(dirname(this.#path));
  }

  /** The caller must hold the lock of the files: a second process that fails is no start. */
  async clear(): Promise<void> {
    if (!this.#fs.exists(this.#path)) return;
    await removeFile(this.#fs, this.#path, "noData");
    await this.#fs.syncDirectory(dirname(this.#path));
  }
}

/** Rejects as forceServerStore, and with RaftKvError "failedPrecondition" while another member leads the cluster. */
export async function forceNewCluster(
  { fs, stateDirectory, id, addresses, authenticator }: SurvivingServer,
  bump: number,
  log: Logger,
  clusterId: string = randomUUID(),
): Promise<void> {
  const check = async ({ clusterId, others }: FormerCluster): Promise<void> => {
    const statuses = await probeAll({ authenticator, addresses }, others, clusterId, STATUS_TIMEOUT_MS);
    const leader = others.find((_, at) => statuses[at]?.role === "leader");
    if (leader === undefined) return;
    const why = `server ${leader.id} at ${addresses.reached(leader)} leads the cluster, so two clusters would accept writes`;
    throw new RaftKvError(
      "failedPrecondition",
      `--force-new-cluster is refused: ${why}. Remove the flag, or stop the other members first`,
    );
  };
  const forced = await forceServerStorage(fs, stateDirectory, id, { clusterId, bump, check });
  const { former, last, keys, revision, endedAlarms } = forced;
  log.warn(LOST_WRITES, {
    survivor: id,
    clusterId,
    formerClusterId: former.clusterId,
    removed: former.others.map((member) => member.id),
    lastLogIndex: last.index,
    keys,
    revision,
    ...(endedAlarms.length === 0 ? {} : { endedAlarms }),
  });
  if (forced.lostEnd !== null)
    log.warn("the loss of the last writes of this server is accepted, and its log is set aside", {
      lost: forced.lostEnd,
    });
  if (forced.wasCatchingUp) log.warn("this server had not caught up yet, so it may lack old writes, too");
  if (bump === 0) log.warn(UNBUMPED_RISK);
}
