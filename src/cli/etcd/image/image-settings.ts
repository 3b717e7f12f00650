/**
 * Chooses a member's data directory and Unix user from the mounted volumes. This lets RaftKV's container image replace
 * both etcd's image and Bitnami's, which use different directories and users. Outside RaftKV's image, this file has no
 * effect.
 */
import { join, resolve } from "node:path";
import { createLogger } from "../../../base/observability/logger.ts";
import { UsageError } from "../../shared/result.ts";
import type { EtcdFlags, ParsedEtcdSettings } from "../flag-table.ts";
import { dataDirectoryOf, readFlags, type EnvVariables } from "../flags.ts";
import { memberBunTuning } from "../../../base/config/runtime-settings.ts";
import { reexecSelf } from "../../shared/execute-again.ts";
import { BITNAMI_DATA_DIR, translateBitnamiEnv, uidForDataDirectory } from "./bitnami.ts";
import { detectContainer, isOnVolume, mayHoldMemberData, type Container } from "./container.ts";

/**
 * The directories that may contain etcd's default data directory, NAME.etcd. They include the working directories of
 * other etcd images, and the volume that etcd's manual suggests.
 */
const CANDIDATE_DATA_DIR_PARENTS = [
  "var/lib/etcd",
  "var/etcd",
  "",
  "etcd-data",
  "opt/bitnami/etcd",
  "var/lib/raftkv",
];

/**
 * Parses etcd's settings. Inside RaftKV's etcd-compatible container image, also translates Bitnami's variables and
 * picks the data directory. Throws UsageError.
 */
export function readEtcdSettings(
  args: readonly string[],
  environment: EnvVariables,
  container: Container | null = detectContainer(environment),
): ParsedEtcdSettings {
  if (container === null || args.some((arg) => /^--?version$/.test(arg))) return readFlags(args, environment);
  const settings = readFlags(args, translateBitnamiEnv(args, environment, container));
  const directory = chooseDataDirectory(settings, container);
  const ignored = new Map(settings.ignoredFlagsByReason);
  if (settings.flags["data-dir"] !== null && directory !== dataDirectoryOf(settings.flags))
    ignored.set(`as in the image that this one replaces, the data is in ${directory}`, ["data-dir"]);
  return { ...settings, ignoredFlagsByReason: ignored, flags: { ...settings.flags, "data-dir": directory } };
}

/** Chooses the data directory: the candidate that already has data, or else the first candidate on a mounted volume. */
function chooseDataDirectory({ flags, sourceByFlag }: ParsedEtcdSettings, container: Container): string {
  const own = dataDirectoryOf(flags);
  const bitnami = join(container.rootDirectory, BITNAMI_DATA_DIR);
  const isKept = (path: string): boolean => isOnVolume(container, path);
  if (flags["data-dir"] !== null) {
    // The volume may have been written by etcd's or Bitnami's container image, so also look where those images put the
    // data. Older etcd images resolve a relative path against "/", and Bitnami's image overrides ETCD_DATA_DIR with its
    // own directory.
    const meant = [
      own,
      resolve(container.rootDirectory, flags["data-dir"]),
      ...(sourceByFlag.get("data-dir") === "ETCD_DATA_DIR" ? [bitnami] : []),
    ];
    return meant.find(mayHoldMemberData) ?? meant.find(isKept) ?? own;
  }
  const named = CANDIDATE_DATA_DIR_PARENTS.map((parent) =>
    resolve(container.rootDirectory, parent, `${flags.name}.etcd`),
  );
  const candidates = [
    ...new Set([bitnami, own, ...named, join(container.rootDirectory, "opt", BITNAMI_DATA_DIR)]),
  ];
  const [used, other] = candidates.filter(mayHoldMemberData);
  if (other !== undefined)
    throw new UsageError(`both ${used} and ${other} have data: choose one with ETCD_DATA_DIR`);
  return used ?? candidates.find(isKept) ?? own;
}

/**
 * RaftKV's container image starts as root, as etcd's image does. If the data is in Bitnami's directory, this switches
 * the process to Bitnami's unprivileged user.
 */
export function dropRootIfBitnamiDataDirectory(flags: EtcdFlags): void {
  const container = detectContainer(process.env);
  const directory = dataDirectoryOf(flags);
  if (
    container === null ||
    process.getuid?.() !== 0 ||
    directory !== join(container.rootDirectory, BITNAMI_DATA_DIR)
  )
    return;
  const user = uidForDataDirectory(directory);
  if (user === 0) return;
  try {
    process.setuid?.(user);
  } catch {
    return createLogger("server").warn(`cannot change the user: run this container as the user ${user}`);
  }
  // Re-execute after setuid, or the files in /proc/self would still belong to root.
  reexecSelf(memberBunTuning());
}

export function warnOfMissingVolume(flags: EtcdFlags): void {
  const container = detectContainer(process.env);
  const directory = dataDirectoryOf(flags);
  if (container === null || isOnVolume(container, directory)) return;
  createLogger("server").warn(
    `the data is lost when this container is replaced: mount a volume at ${directory}`,
  );
}
