/**
 * Derives from etcd's flags whether a member bootstraps, joins or rejoins a cluster. As in etcd, the --initial-* flags
 * apply only to a member without data.
 */
import { formatAddress, type ServerUrl } from "../../base/config/peers.ts";
import { createLogger } from "../../base/observability/logger.ts";
import { needsConversion } from "../../etcd-files/conversion-files.ts";
import { convertedMembers } from "../../etcd-files/converted-cluster.ts";
import { openEtcdDirectory } from "../../etcd-files/data-directory.ts";
import { listWalFiles } from "../../etcd-files/wal.ts";
import { OsFileSystem } from "../../engine/storage/fs/os-file-system.ts";
import { OS_NAME_SERVICE } from "../../net/dialing/os-network.ts";
import { detectArchiveToRestore } from "../shared/archive/restore-options.ts";
import { UsageError } from "../shared/result.ts";
import { revisionBumpFromFlags } from "../shared/revision-bump.ts";
import type { NamedUrl } from "./flags.ts";
import { checkInitialMembers, initialMemberUrls } from "./peers/peer-lists.ts";
import type { EtcdFlags, ParsedEtcdSettings } from "./flag-table.ts";
import { findServerIdInDirectory } from "../../server/lifecycle/facts/read-local.ts";
import type {
  MemberCreationMethod,
  ManualMembershipIntent,
  ClusterTokenAndBackup,
} from "../../server/lifecycle/model/intent.ts";
import type { PendingEtcdConversion } from "../../server/options.ts";

/** How long to wait for host names to resolve. A new pod's name can take a while to appear in DNS, so etcd waits too. */
const DNS_WAIT_TIMEOUT_MS = 30_000;
const DNS_RETRY_DELAY_MS = 1000;

/** Opens etcd's data directory for conversion. Resolves to null if there is nothing to convert. Rejects with RaftKvError. */
export async function prepareEtcdConversion(
  flags: EtcdFlags,
  directory: string,
): Promise<PendingEtcdConversion | null> {
  if (!(await needsConversion(new OsFileSystem(), directory))) return null;
  warnNotRestored(
    flagsThatApplyToRestore(flags),
    `${directory} has data of etcd, which is converted. A restore needs an empty --data-dir`,
  );
  const etcd = await openEtcdDirectory(new OsFileSystem(), directory, flags["wal-dir"] ?? undefined);
  return { etcdDirectory: etcd, ...convertedMembers(etcd, flags["force-new-cluster"]) };
}

/**
 * Builds the intent (how to start, bootstrap or join) of a member without --auto-join. Rejects with UsageError or
 * RaftKvError.
 */
export async function intentFromFlagsWithoutAutoJoin(
  flags: EtcdFlags,
  directory: string,
  stop: AbortSignal,
): Promise<ManualMembershipIntent> {
  // This call also validates --bump-revision, --mark-compacted and --at, even if this start will not use them.
  const { revisionBump } = bootstrapSourceFromFlags(flags);
  const listed = initialClusterUrls(flags).filter(({ name }) => name === flags.name);
  const advertised = listed.length === 0 ? [] : (flags["initial-advertise-peer-urls"] ?? []);
  return {
    kind: "manual",
    id: null,
    ownAddresses: [...new Set([...listed, ...advertised].map(formatAddress))],
    howToCreateFiles: await memberCreationMethodIfNoData(flagsThatApplyToRestore(flags), directory, stop),
    rejoinsIfListedByCluster: flags["auto-rejoin"],
    forceNewCluster: flags["force-new-cluster"] ? { revisionBump } : null,
  };
}

/**
 * Returns the flags as the restore code should see them. --restore and --force-new-cluster both use --bump-revision and
 * --mark-compacted. With only --force-new-cluster, the returned copy omits those two flags, because they would look
 * like a request to restore.
 */
function flagsThatApplyToRestore(flags: EtcdFlags): EtcdFlags {
  const bumpsNoBackup = flags["force-new-cluster"] && flags.restore === null;
  return bumpsNoBackup ? { ...flags, "bump-revision": null, "mark-compacted": false } : flags;
}

async function memberCreationMethodIfNoData(
  flags: EtcdFlags,
  directory: string,
  stop: AbortSignal,
): Promise<MemberCreationMethod | null> {
  if (await needsConversion(new OsFileSystem(), directory)) return null;
  if ((await findServerIdInDirectory(new OsFileSystem(), directory)) !== null) {
    warnNotRestored(
      flags,
      `${directory} already has data, which is served. A restore needs an empty --data-dir`,
    );
    if (flags.rejoin) createLogger("server").warn(`--rejoin has no effect: ${directory} already has data`);
    return null;
  }
  await warnOfUnusedWal(flags, directory);
  // Return a usage error instead of throwing it, because it may not matter. With --auto-rejoin, the member may rejoin a
  // running cluster, and then never uses the invalid flags.
  return memberCreationMethodFromEtcdFlags(flags, stop).catch((error: unknown): MemberCreationMethod => {
    if (error instanceof UsageError) return { kind: "invalid", error };
    throw error;
  });
}

/** Decides from the flags whether a member without data bootstraps, joins or rejoins a cluster. Rejects with UsageError. */
export async function memberCreationMethodFromEtcdFlags(
  flags: EtcdFlags,
  stop: AbortSignal,
): Promise<MemberCreationMethod> {
  const [urls, bump] = [initialClusterUrls(flags), revisionBumpFromFlags(flags)];
  const listed = urls.filter(({ name }) => name === flags.name);
  if (listed.length === 0)
    throw new UsageError(`--initial-cluster has no member ${JSON.stringify(flags.name)}`);
  const advertised = flags["initial-advertise-peer-urls"] ?? [];
  await Promise.all(
    Array.from(advertised, (url) => requireUrlInInitialCluster(url, listed, flags.name, stop)),
  );
  if (flags.rejoin || flags["initial-cluster-state"] === "existing") {
    const cause = flags.rejoin ? "--rejoin" : "--initial-cluster-state existing";
    warnNotRestored(flags, `with ${cause}, the data comes from the other members`);
    return { kind: flags.rejoin ? "lost" : "added" };
  }
  if (bump && flags.restore === null) throw new UsageError("--bump-revision needs --restore");
  const named = initialMemberUrls(urls);
  checkInitialMembers(named);
  const members = named.map((url, id) => ({ id, address: formatAddress(url), voter: true }));
  const id = named.findIndex(({ name }) => name === flags.name);
  return {
    kind: "bootstrap",
    id,
    members,
    origin: bootstrapSourceFromFlags(flags),
    flagNamesForMismatchError: "flags",
  };
}

/** Returns what a new cluster starts from: its token, backup and revision bump. Throws UsageError. */
export function bootstrapSourceFromFlags(flags: EtcdFlags): ClusterTokenAndBackup {
  const archive = detectArchiveToRestore(flags.restore, flags, "--restore ARCHIVE");
  return {
    token: flags["initial-cluster-token"],
    backupPath: flags.restore,
    archive,
    revisionBump: revisionBumpFromFlags(flags),
  };
}

/**
 * Rejects with UsageError if a member has no data yet and its discovery flags are unusable. Ignoring such flags would
 * make each member bootstrap a separate cluster.
 */
export async function checkFirstStartDiscoveryFlags(
  { errorIfFirstStart }: ParsedEtcdSettings,
  directory: string,
): Promise<void> {
  if (errorIfFirstStart !== null && !(await directoryHasMemberData(directory)))
    throw new UsageError(errorIfFirstStart);
}

export async function directoryHasMemberData(directory: string): Promise<boolean> {
  const fs = new OsFileSystem();
  return (await needsConversion(fs, directory)) || (await findServerIdInDirectory(fs, directory)) !== null;
}

/** Returns the addresses of the other members in --initial-cluster. */
export function initialPeerAddresses(flags: EtcdFlags): readonly string[] {
  return initialClusterUrls(flags)
    .filter(({ name }) => name !== flags.name)
    .map(formatAddress);
}

/** Rejects with UsageError unless `url` is among `listed`. As in etcd, host names are compared by their IP addresses. */
async function requireUrlInInitialCluster(
  url: ServerUrl,
  listed: readonly ServerUrl[],
  name: string,
  stop: AbortSignal,
): Promise<void> {
  if (listed.map(formatAddress).includes(formatAddress(url))) return;
  const others = listed.filter(({ port, socketPath }) => port === url.port && socketPath === undefined);
  const hosts = others.length === 0 ? [] : [url, ...others].map(({ host }) => host);
  for (const giveUpAtMs = performance.now() + DNS_WAIT_TIMEOUT_MS; ; await Bun.sleep(DNS_RETRY_DELAY_MS)) {
    const found = await Promise.all(hosts.map((host) => OS_NAME_SERVICE.lookUp(host)));
    const [own = [], ...rest] = found;
    if (rest.flat().some((address) => own.includes(address))) return;
    const unknown = hosts.filter((_, at) => found[at]?.length === 0);
    if (unknown.length === 0 || stop.aborted || performance.now() > giveUpAtMs) {
      const why = unknown.length === 0 ? "" : `: cannot resolve ${unknown.join(", ")}`;
      throw new UsageError(
        `--initial-cluster has other URLs for ${name} than --initial-advertise-peer-urls${why}`,
      );
    }
    createLogger("server").warn("waiting until the host names of this member resolve", { hosts: unknown });
  }
}

/** Warns that restore flags were ignored. This is not an error, because a service manager reuses the flags at every start. */
function warnNotRestored({ restore, "bump-revision": bump }: EtcdFlags, why: string): void {
  if (restore !== null || bump)
    createLogger("server").warn(`nothing was restored: ${why}`, { restore, bump });
}

/**
 * Warns if --wal-dir has an etcd WAL but the data directory has no database. etcd could rebuild its data from the WAL,
 * but RaftKV starts empty.
 *
 * This is not an error, because the WAL may be obsolete. A conversion from etcd does not delete it, so it is still
 * there if the operator later empties the data directory.
 */
async function warnOfUnusedWal({ "wal-dir": logDirectory }: EtcdFlags, directory: string): Promise<void> {
  if (logDirectory === null || (await listWalFiles(new OsFileSystem(), logDirectory)).length === 0) return;
  const why = `${directory} has no database of etcd, so this member begins without data`;
  createLogger("server").warn(`etcd's log in ${logDirectory} is not read: ${why}`);
}

function initialClusterUrls(flags: EtcdFlags): readonly NamedUrl[] {
  const advertised = flags["initial-advertise-peer-urls"] ?? flags["listen-peer-urls"];
  return flags["initial-cluster"] ?? Array.from(advertised, (url) => ({ ...url, name: flags.name }));
}
