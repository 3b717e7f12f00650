/** Emulates the entry script of Bitnami's etcd image: its environment variables, configuration file and user. */
import { existsSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import { decodeTextFile } from "../../../base/text-encoding.ts";
import { UsageError } from "../../shared/result.ts";
import type { EnvVariables } from "../flags.ts";
import { readNonEmptySecretFile } from "../secrets.ts";
import { isOnVolume, type Container } from "./container.ts";

export const BITNAMI_DATA_DIR = "bitnami/etcd/data";
const CONFIG_FILE = "opt/bitnami/etcd/conf/etcd.yaml";
const BITNAMI_UID = 1001;

/**
 * Matches variables of the form NAME_FILE, which name a file that holds the value of NAME. ETCD_ROOT_PASSWORD_FILE
 * needs no translation and is left out, because RaftKV supports it directly, as --root-password-file.
 */
const FILE_BACKED_ENV_VAR_PATTERN =
  /^(?:ALLOW_NONE_AUTHENTICATION|ETCD_(?:NAME|LOG_LEVEL|INIT\w+|START_FROM_SNAPSHOT|\w+_(?:URLS|AUTH|TLS|FILE)))_FILE$/;

/** Returns the environment with etcd's variables in place of Bitnami's. Throws UsageError. */
export function translateBitnamiEnv(
  args: readonly string[],
  given: EnvVariables,
  container: Container,
): EnvVariables {
  const {
    ETCD_START_FROM_SNAPSHOT: restores,
    ETCD_INIT_SNAPSHOTS_DIR: snapshots,
    ETCD_INIT_SNAPSHOT_FILENAME: snapshot,
    ...environment
  } = expandBitnamiEnvVariables(given);
  if (isYes(restores)) {
    if (!snapshot) throw new UsageError("ETCD_START_FROM_SNAPSHOT needs ETCD_INIT_SNAPSHOT_FILENAME");
    environment["ETCD_RESTORE"] ||= join(
      snapshots || join(container.rootDirectory, "init-snapshot"),
      snapshot,
    );
  }
  // Bitnami's entry script selects the default config file and checks for a root password. That script does not run if
  // the container is started with its own command line, so skip both steps in that case too.
  const hasCommand = args.length > 0;
  const configFile = join(container.rootDirectory, CONFIG_FILE);
  if (!hasCommand && existsSync(configFile)) environment["ETCD_CONFIG_FILE"] ||= configFile;

  const {
    ALLOW_NONE_AUTHENTICATION: allowsNone,
    ETCD_ROOT_PASSWORD: password,
    ETCD_ROOT_PASSWORD_FILE: file,
  } = environment;
  const isForBitnami =
    (allowsNone ?? password ?? file) !== undefined ||
    isOnVolume(container, join(container.rootDirectory, BITNAMI_DATA_DIR));
  if (isYes(allowsNone) || password || file) environment["ETCD_LISTEN_CLIENT_URLS"] ||= "http://0.0.0.0:2379";
  else if (isForBitnami && !hasCommand)
    throw new UsageError(
      "ETCD_ROOT_PASSWORD is empty: set it, or let all clients in with ALLOW_NONE_AUTHENTICATION=yes",
    );
  return environment;
}

/**
 * Expands two forms of Bitnami's variables. NAME_FILE sets NAME to the content of a file, and ETCD_CFG_NAME sets
 * ETCD_NAME. Both forms replace any value that the target variable already has.
 */
function expandBitnamiEnvVariables(given: EnvVariables): Record<string, string | undefined> {
  const environment = new Map(Object.entries(given));
  for (const [name, value] of Object.entries(given)) {
    const isInFile = FILE_BACKED_ENV_VAR_PATTERN.test(name);
    const plain = isInFile
      ? name.replace(/_FILE$/, "")
      : name.replace(/^ETCD_CFG_(?:CLIENT_(?=CERT_FILE|KEY_FILE|TRUSTED|AUTO|CLIENT))?/, "ETCD_");
    if (plain === name || !value) continue;
    environment.delete(name);
    environment.set(
      plain,
      isInFile ? decodeTextFile(readNonEmptySecretFile(value, name)).replace(/[\r\n]+$/, "") : value,
    );
  }
  return Object.fromEntries(environment);
}

function isYes(text: string = ""): boolean {
  return /^(?:1|yes|true)$/i.test(text);
}

/**
 * Returns the uid that the process should run as. If the data directory exists, that is its owner. For a missing
 * directory it is BITNAMI_UID, or 0 (root) if BITNAMI_UID lacks the permission to create the directory.
 */
export function uidForDataDirectory(directory: string): number {
  if (existsSync(directory)) return statSync(directory).uid;
  if (!existsSync(dirname(directory))) return uidForDataDirectory(dirname(directory));
  const { uid, gid, mode } = statSync(dirname(directory));
  const isWritable = uid === BITNAMI_UID || (mode & (gid === 0 ? 0o020 : 0o002)) !== 0;
  return isWritable ? BITNAMI_UID : 0;
}
