import { createLogger } from "../../../base/observability/logger.ts";
import { decodeFormat1State } from "../../../engine/storage/legacy/format1-state.ts";
import { unusable } from "../../../engine/storage/refusal.ts";
import { serverFiles } from "../../../engine/storage/server-files.ts";
import { decodeStateFile } from "../../../engine/storage/state-file.ts";
import { bootstrap } from "./bootstrap.ts";
import { convert } from "./conversion.ts";
import { join } from "./joining.ts";
import type { NewServer } from "./new-server.ts";
import { rejoin } from "./rejoin.ts";
import { readNamed } from "../../../engine/storage/recovery/log-recovery.ts";
import type { Creation, NewCluster } from "../../options.ts";

/**
 * Creates the server's files. Does nothing if they exist, unless `creation` is "convert": a service manager starts a server
 * with the same flags every time. Rejects with the RaftKvErrors of `bootstrap`, `convert`, `rejoin` and `join`. Waiting for other
 * servers ends when `stop` is aborted.
 */
export async function createServer(server: NewServer, creation: Creation, stop: AbortSignal): Promise<void> {
  switch (creation.kind) {
    case "bootstrap":
      return (await hasFiles(server)) ? warnNotRestored(server, creation) : bootstrap(server, creation, stop);
    case "convert":
      return convert(server, creation, stop);
    case "rejoin":
      return (await hasFiles(server))
        ? warnNotRejoined(server, creation.clusterId)
        : rejoin(server, creation);
    case "join":
      return (await hasFiles(server)) ? undefined : join(server, creation.contacts, stop, creation.clusterId);
  }
}

/** Not an error: a service manager starts a server with the same flags every time (B4). */
function warnNotRestored({ id, stateDirectory }: NewServer, { origin }: NewCluster): void {
  if (origin === undefined || origin.backupPath === null) return;
  const why = `${stateDirectory} already has data, which is served. A restore needs an empty directory`;
  createLogger("server", String(id)).warn(`nothing was restored: ${why}`, { restore: origin.backupPath });
}

/** Rejects with RaftKvError "failedPrecondition" if the files are those of another cluster. */
async function warnNotRejoined({ fs, id, stateDirectory }: NewServer, clusterId: string): Promise<void> {
  const { stateFile } = serverFiles(stateDirectory, id);
  const bytes = await readNamed(fs, stateFile);
  const { identity } = decodeFormat1State(stateFile, bytes) ?? decodeStateFile(stateFile, bytes);
  if (identity.clusterId !== clusterId && identity.formerClusters?.includes(clusterId) !== true) {
    const how = "check --state-dir and --cluster-id, or remove --rejoin to start that cluster's server";
    throw unusable(stateFile, `belongs to cluster ${identity.clusterId}, not to ${clusterId}: ${how}`);
  }
  createLogger("server", String(id)).warn(`--rejoin has no effect: ${stateDirectory} already has data`);
}

async function hasFiles({ fs, stateDirectory, id }: NewServer): Promise<boolean> {
  return (await fs.readFile(serverFiles(stateDirectory, id).stateFile)) !== null;
}
