/**
 * --force-new-cluster: the survivor of a cluster that has lost its majority goes on alone (storage/recovery/forced-cluster.ts).
 *
 * A service manager starts a server with the same flags every time. If the flag acted at each start, it would take the server out of
 * the cluster that has since grown around it. So it acts only if the previous start did not have it (B6). An empty file records that:
 * it is durable before the server serves, and a start without the flag deletes it.
 *
 * A refusal lasts in the same way, with its reason in that file. A retry would otherwise succeed as soon as the other members are down.
 */
import { randomUUID } from "node:crypto";
import { dirname } from "node:path";
import type { Authenticator } from "../../../auth/identity.ts";
import { RaftKvError } from "../../../base/errors.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { makeDirectoryDurably } from "../../../engine/storage/fs/durable-files.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import {
  forceServerStorage,
  type ForcedCluster,
  type FormerCluster,
} from "../../../engine/storage/recovery/forced-cluster.ts";
import { decideForce, type ForceIntent } from "../model/force-guard.ts";
import type { Addresses } from "../../../client/addresses.ts";
import { removeFile } from "../../../engine/storage/fs/removal.ts";

const LOST_WRITES =
  "forced a new cluster of one member. Writes that only the lost members had are gone, even if they were acknowledged.";

const UNBUMPED_RISK =
  "the revisions of lost writes will be used again for other writes. Watchers and caches that know them, such as those of " +
  "Kubernetes, miss changes without an error. Restart all clients, or force with --bump-revision 1000000000 --mark-compacted";

const LEFT_OUT =
  "a transaction is left out, even if it was acknowledged. Later writes may have other revisions, and later transactions other outcomes";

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

  /** Resolves to why the flag was refused; "" if it was not. */
  async refusal(): Promise<string> {
    return this.isSet ? Buffer.from((await this.#fs.readFile(this.#path)) ?? []).toString() : "";
  }

  /** Rejects with RaftKvError "failedPrecondition" if the flag was refused at an earlier start. */
  async repeatRefusal(): Promise<void> {
    const why = await this.refusal();
    if (why !== "")
      throw this.#refused(`it waits for an operator, because an earlier start found that ${why}`);
  }

  /** Records the refusal, and rejects with it. */
  async refuse(why: string): Promise<never> {
    await this.set(why);
    throw this.#refused(why);
  }

  #refused(why: string): RaftKvError {
    const how = `To force a cluster here all the same, stop the other members, delete ${this.#path}, and start again`;
    return new RaftKvError("failedPrecondition", `--force-new-cluster is refused: ${why}. ${how}`);
  }

  /** Returns whether the flag is new. Logs that it is ignored otherwise. */
  admitsFlag(log: Logger): boolean {
    if (!this.#fs.exists(this.#path)) return true;
    const how = `Remove the flag. To force a new cluster again, delete ${this.#path} first`;
    log.warn(`--force-new-cluster is ignored, because the previous start had it, too. ${how}`);
    return false;
  }

  async set(refusal: string = ""): Promise<void> {
    await makeDirectoryDurably(this.#fs, dirname(this.#path));
    await this.#fs.writeFile(this.#path, Buffer.from(refusal));
    await this.#fs.syncFile(this.#path);
    await this.#fs.syncDirectory(dirname(this.#path));
  }

  /** The caller must hold the lock of the files: a second process that fails is no start. */
  async clear(): Promise<void> {
    if (!this.#fs.exists(this.#path)) return;
    await removeFile(this.#fs, this.#path, "noData");
    await this.#fs.syncDirectory(dirname(this.#path));
  }
}

/** Rejects as forceServerStorage, and with RaftKvError "failedPrecondition" if health/force-guard.ts objects. Sets `mark` then, and after a success. */
export async function forceNewCluster(
  { fs, stateDirectory, id, addresses, authenticator }: SurvivingServer,
  mark: ForceMark,
  bump: number,
  log: Logger,
  clusterId: string = randomUUID(),
  offer: (former: FormerCluster, intent: ForceIntent) => Promise<void> = async () => {},
): Promise<void> {
  const check = async (former: FormerCluster): Promise<void> => {
    const intent: ForceIntent = { id, last: former.last, state: "asking" };
    await offer(former, intent);
    const objection = await decideForce({ id, addresses, authenticator }, former, intent);
    if (objection !== null) await mark.refuse(objection);
  };
  const forced = await forceServerStorage(fs, stateDirectory, id, { clusterId, bump, check });
  await mark.set();
  logForced(log, forced, clusterId, "Remove --force-new-cluster, and add members with empty directories");
  if (bump === 0) log.warn(UNBUMPED_RISK);
}

export function logForced(log: Logger, forced: ForcedCluster, clusterId: string, nextStep: string): void {
  const { former, last, keys, revision, endedAlarms } = forced;
  log.warn(`${LOST_WRITES} ${nextStep}`, {
    survivor: former.own.id,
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
  if (forced.stateDamage !== null)
    log.warn("the state file was not used, because it does not fit the other files", {
      why: forced.stateDamage,
    });
  for (const why of forced.leftOut) log.warn(LEFT_OUT, { why });
  if (forced.wasCatchingUp) log.warn("this server had not caught up yet, so it may lack old writes, too");
}
