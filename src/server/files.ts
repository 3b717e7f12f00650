/** The first stage of a start: creates the files of a member if necessary, and opens them. */
import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import type { NodeParts } from "../engine/node/node-parts.ts";
import { DiskSpace } from "../engine/node/upkeep/disk-space.ts";
import type { Logger } from "../base/observability/logger.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { planStandIn } from "../etcd-files/member-directory.ts";
import { Reserve } from "../engine/storage/fs/reserve.ts";
import { serverFiles } from "../engine/storage/server-files.ts";
import { openServerStorage } from "../engine/storage/server-storage.ts";
import type { Recovered, Identity } from "../engine/storage/storage.ts";
import { createServer } from "./start/creation.ts";
import { ForceMark } from "../client/forcing.ts";
import { createOrForce } from "./start/forcing.ts";
import { usersAtStart } from "./start/saved-users.ts";
import type { ServerProcess } from "./options.ts";
import { freeDiskBytes, logFileBytes } from "./disk-sizes.ts";

export interface MemberFiles extends Pick<NodeParts, "storage" | "recovered" | "diskSpace" | "reserve"> {
  readonly fs: FileSystem;
  readonly identity: Identity;
  /** The latest users and roles in the state directory. */
  readonly savedUsers: AuthState;
}

/** Rejects as `startServer`. */
export async function openFiles(server: ServerProcess): Promise<MemberFiles> {
  const { options, log, syncs, metrics, addresses, trust, secretPath, system } = server;
  const { id, stateDirectory, creation, listening } = options;
  const fs = system.fileSystem((path) => syncs.watching(path, metrics.work.meterOf(path)));
  const newServer = { system, fs, stateDirectory, secretPath, id, addresses, trust, ...listening, options };
  if (options.forced !== null) await createOrForce(newServer, creation, options.forced, options.stop);
  else if (creation !== null) await createServer(newServer, creation, options.stop);
  if (options.hasStandIn && creation !== null) await planStandIn(fs, stateDirectory);
  const diskSpace = new DiskSpace(system.clock);
  const { directory } = serverFiles(stateDirectory, id);
  const reserve = new Reserve(fs, directory, () => freeDiskBytes(system, stateDirectory));
  const { storage, recovered } = await openServerStorage(fs, stateDirectory, id, {
    whenFull: (error) => diskSpace.whenFull(error),
    reserve,
    maxLogFileBytes: await logFileBytes(system, stateDirectory),
  });
  if (options.forced === null) await new ForceMark(fs, stateDirectory, id).clear();
  const { identity } = recovered;
  const saved = await usersAtStart(server, fs, recovered);
  logRecovered(log, recovered);
  createSecret(server);
  return { fs, storage, recovered, diskSpace, reserve, identity, savedUsers: saved };
}

/** A server that cannot create the secret, because the disk is full for example, still serves. */
function createSecret({ system, log, secretPath }: ServerProcess): void {
  try {
    system.secretFile.create(secretPath);
  } catch (error) {
    log.warn("servers and commands on this machine cannot prove that they belong to the cluster", { error });
  }
}

function logRecovered(log: Logger, { identity, hardState, snapshot, log: found, repairs }: Recovered): void {
  for (const repair of repairs) log.warn("repaired", { repair });
  log.info("recovered", {
    ...hardState,
    snapshotIndex: snapshot?.info.position.index ?? 0,
    firstLogIndex: found.base.index + 1,
    lastLogIndex: found.base.index + found.entries.length,
    clusterId: identity.clusterId,
  });
  const { abstainsUntil } = hardState;
  if (abstainsUntil !== null) log.warn("does not vote until the log has caught up", { abstainsUntil });
}
