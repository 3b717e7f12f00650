/** Finds out which cluster the files in the working directory name. It calls no process. */
import { existsSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import {
  defaultConfig,
  hasOwnConfigFile,
  loadConfig,
  loadFrontendPort,
  serverAddress,
  type Config,
} from "../../../base/config/config.ts";
import { formatAddress } from "../../../base/config/peers.ts";
import type { Member } from "../../../engine/raft/entry.ts";
import { serverIdOfStateFile } from "../../../engine/storage/server-files.ts";
import { DEFAULT_ADDRESS } from "../options.ts";

export interface LocalCluster {
  /** The file or directory that names the cluster. */
  readonly file: string;
  readonly frontendAddress: string;
  /** All known addresses of the frontend and the members. */
  readonly addresses: readonly string[];
}

/** Resolves to the address of the frontend that config.ini names, or to the default. Rejects with RaftKvError. */
export async function localFrontendAddress(): Promise<string> {
  return `127.0.0.1:${await loadFrontendPort()}`;
}

/** Resolves to the cluster of config.ini or the state directory; null if there is neither. */
export async function findLocalCluster(): Promise<LocalCluster | null> {
  const config = await loadConfig(null).catch(() => defaultConfig());
  const hasConfig = await hasOwnConfigFile();
  if (!hasConfig && !existsSync(config.stateDirectory)) return null;
  const frontendAddress = hasConfig
    ? await localFrontendAddress().catch(() => DEFAULT_ADDRESS)
    : DEFAULT_ADDRESS;
  return {
    file: hasConfig ? "config.ini" : config.stateDirectory,
    frontendAddress,
    addresses: [
      frontendAddress,
      formatAddress({ host: config.baseAddress, port: config.frontEnd.port }),
      ...config.seedServerIds.map((id) => serverAddress(config, id)),
      ...(await recordedMemberAddresses(config)),
    ],
  };
}

/** Resolves to the members' addresses in the state files. Unreadable files add none. */
async function recordedMemberAddresses(config: Config): Promise<readonly string[]> {
  const addresses: string[] = [];
  for (const name of await readdir(config.stateDirectory).catch(() => [])) {
    const id = serverIdOfStateFile(name);
    if (id === null) continue;
    const members: readonly Member[] = await Bun.file(join(config.stateDirectory, name))
      .json()
      .then((state) => [...state.identity.members])
      .catch(() => []);
    addresses.push(serverAddress(config, id), ...members.map(({ address }) => address));
  }
  return addresses.filter((address) => Boolean(address));
}
