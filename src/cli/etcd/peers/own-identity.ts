/**
 * Finds a member's own name and URLs in the list of peers, so that all members can use identical flags.
 *
 * Example: with --auto-join and --initial-cluster m{n}=http://m{n}.example:2380, the host m4 takes the name m4,
 * advertises http://m4.example:2380, and listens on 0.0.0.0:2380.
 */
import { isIP } from "node:net";
import { formatAddress, formatUrl, parseUrl, type ServerUrl } from "../../../base/config/peers.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { isLoopback } from "../../../base/loopback.ts";
import { createLogger } from "../../../base/observability/logger.ts";
import { makeDirectoryDurably, replaceFile } from "../../../engine/storage/fs/durable-files.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import type { AutoJoinSettings } from "../../../server/lifecycle/model/platform.ts";
import { UsageError } from "../../shared/result.ts";
import type { EtcdFlags, ParsedEtcdSettings } from "../flag-table.ts";
import type { NamedPeerUrl } from "../flag-values.ts";
import { dataDirectoryOf } from "../flags.ts";
import { directoryHasMemberData } from "../initial-cluster.ts";
import { isWildcard, shortHostName, thisMachine, type LocalMachine } from "./machine.ts";
import {
  checkInitialMembers,
  initialMemberUrls,
  peerListFromUrls,
  findMemberInInitialClusterPattern,
  peerListFromPattern,
  namedPeerFromUrl,
} from "./peer-lists.ts";
import {
  asInitialCluster,
  derivePeerNamesFromHosts,
  findOwnSrvRecord,
  lookUpSrvPeerUrls,
} from "./srv-records.ts";

const DNS_RETRY_DELAY_MS = 2000;
/** A file in the data directory that caches the URL of the member's SRV record, so that a restart needs no DNS. */
const SRV_CACHE_FILE = "raftkv-srv-record";

export interface DiscoveredIdentity {
  /** The flags, completed with the discovered name, URLs and initial cluster. */
  readonly flags: EtcdFlags;
  /** This member and its peers; null if no discovery was needed. */
  readonly selfAndPeers: Pick<AutoJoinSettings, "self" | "peers"> | null;
}

/** Retries `discoverOwnNameAndUrls` until DNS answers or `stop` is aborted, and caches the member's SRV record. */
export async function waitForOwnNameAndUrls(
  settings: ParsedEtcdSettings,
  stop: AbortSignal,
): Promise<DiscoveredIdentity> {
  for (; ; await Bun.sleep(DNS_RETRY_DELAY_MS)) {
    try {
      const identity = await discoverOwnNameAndUrls(settings);
      await cacheOwnSrvRecord(identity);
      return identity;
    } catch (error) {
      if (stop.aborted || !(error instanceof RaftKvError && error.code === "unavailable")) throw error;
      createLogger("server").warn("waiting for the records of --discovery-srv", { reason: error.message });
    }
  }
}

/**
 * Discovers the member's name and URLs without writing files. Rejects with UsageError for invalid flags, and with
 * RaftKvError "unavailable" if the member cannot be found in DNS yet.
 */
export async function discoverOwnNameAndUrls(
  given: ParsedEtcdSettings,
  machine: LocalMachine = thisMachine(),
): Promise<DiscoveredIdentity> {
  const { "auto-join": joins, "initial-cluster": listed, "discovery-srv": domain } = given.flags;
  const name = joins && !given.sourceByFlag.has("name") ? shortHostName(machine.hostName) : given.flags.name;
  // The default data directory is NAME.etcd. Compute it from the original flags and not from `name`, which may be the
  // host name. Renaming the host must not change the directory.
  const settings = { ...given, flags: { ...given.flags, name, "data-dir": dataDirectoryOf(given.flags) } };
  if (domain !== null && listed === null) return identityFromDns(settings, machine);
  if (!joins || listed === null) return { flags: given.flags, selfAndPeers: null };
  checkInitialMembers(initialMemberUrls(listed));
  const [{ pattern }] = listed;
  const own =
    pattern === undefined ? ownUrlFromList(settings, listed, machine) : ownUrlFromPattern(settings, pattern);
  validateOwnPeerUrl(settings, own);
  const peers =
    pattern === undefined ? peerListFromUrls(async () => listed) : peerListFromPattern(pattern, listed);
  return { flags: withDefaultUrls(settings, own), selfAndPeers: { self: namedPeerFromUrl(own), peers } };
}

function validateOwnPeerUrl({ flags, sourceByFlag }: ParsedEtcdSettings, own: ServerUrl): void {
  if (isWildcard(own))
    throw new UsageError(
      `other members cannot call ${formatUrl(own)}: give a name or an address of this machine`,
    );
  if (
    sourceByFlag.has("listen-peer-urls") &&
    !flags["listen-peer-urls"].some(({ isTls }) => isTls === own.isTls)
  )
    throw new UsageError(
      `other members call this one at ${formatUrl(own)}, but --listen-peer-urls has another scheme`,
    );
}

function ownUrlFromPattern({ flags }: ParsedEtcdSettings, pattern: string): NamedPeerUrl {
  const own = findMemberInInitialClusterPattern(pattern, flags.name);
  if (own === null) {
    const how = "correct the pattern, or give --name";
    throw new UsageError(
      `the name ${JSON.stringify(flags.name)} does not match --initial-cluster ${pattern}: ${how}`,
    );
  }
  if (flags["initial-advertise-peer-urls"]?.map(formatUrl).includes(formatUrl(own)) === false)
    throw new UsageError(
      `--initial-advertise-peer-urls must be ${formatUrl(own)}, as in the pattern: leave it out`,
    );
  return own;
}

function ownUrlFromList(
  settings: ParsedEtcdSettings,
  listed: readonly [NamedPeerUrl, ...NamedPeerUrl[]],
  machine: LocalMachine,
): NamedPeerUrl {
  const { name } = settings.flags;
  const named = listed.find((url) => url.name === name);
  if (named !== undefined) return named;
  const [given] = explicitPeerUrls(settings);
  const own = { ...(given ?? deriveUrlFromPeer(listed[0], name, machine)), name };
  const isHere = ({ host }: ServerUrl): boolean => shortHostName(host) === name || machine.hasAddress(host);
  const [same, ...further] = listed.filter(
    (url) => formatAddress(url) === formatAddress(own) || (given === undefined && isHere(url)),
  );
  if (same === undefined) return own;
  if (!settings.sourceByFlag.has("name") && further.every((url) => url.name === same.name)) return same;
  const what = `--initial-cluster has no member ${JSON.stringify(name)}, but has ${same.name} at this machine`;
  throw new UsageError(
    `${what}: correct --name, or give a further member its own --initial-advertise-peer-urls`,
  );
}

/**
 * Derives the URL of a member that is not in --initial-cluster from the URL of a member that is. For example, if member
 * a has http://a.example:2380, member d gets http://d.example:2380.
 */
function deriveUrlFromPeer(other: NamedPeerUrl, name: string, { hostName }: LocalMachine): ServerUrl {
  const host =
    shortHostName(other.host) === other.name ? name + other.host.slice(other.name.length) : hostName;
  const url = parseUrl(formatUrl({ ...other, host }));
  if (url === null)
    throw new UsageError(`${JSON.stringify(host)} is no host name: give --initial-advertise-peer-urls`);
  return url;
}

async function identityFromDns(
  settings: ParsedEtcdSettings,
  machine: LocalMachine,
): Promise<DiscoveredIdentity> {
  const { flags } = settings;
  const identityAt = (url: ServerUrl, all: readonly ServerUrl[]): DiscoveredIdentity => {
    const own = { ...url, name: flags.name };
    const peers = peerListFromUrls(async () =>
      derivePeerNamesFromHosts(await lookUpSrvPeerUrls(flags, machine)),
    );
    return {
      flags: { ...withDefaultUrls(settings, own), "initial-cluster": asInitialCluster(all, own) },
      selfAndPeers: { self: namedPeerFromUrl(own), peers },
    };
  };
  if (await directoryHasMemberData(dataDirectoryOf(flags))) {
    const known =
      (await readCachedSrvRecord(flags)) ??
      (flags["auto-join"] ? flags["initial-advertise-peer-urls"]?.[0] : undefined);
    if (known !== undefined) return identityAt(known, []);
    if (!flags["auto-join"]) return { flags, selfAndPeers: null };
  }
  const urls = await lookUpSrvPeerUrls(flags, machine);
  const own = await findOwnSrvRecord(urls, explicitPeerUrls(settings), flags, machine);
  validateOwnPeerUrl(settings, own);
  return identityAt(own, urls);
}

async function readCachedSrvRecord(flags: EtcdFlags): Promise<ServerUrl | null> {
  const bytes = await new OsFileSystem().readFile(`${dataDirectoryOf(flags)}/${SRV_CACHE_FILE}`);
  return bytes && parseUrl(Buffer.from(bytes).toString());
}

async function cacheOwnSrvRecord({ flags, selfAndPeers }: DiscoveredIdentity): Promise<void> {
  if (selfAndPeers === null || flags["discovery-srv"] === null || flags["initial-cluster"] === null) return;
  const fs = new OsFileSystem();
  await makeDirectoryDurably(fs, dataDirectoryOf(flags));
  await replaceFile(fs, `${dataDirectoryOf(flags)}/${SRV_CACHE_FILE}`, Buffer.from(selfAndPeers.self.url));
}

/** Returns this member's explicitly configured peer URLs: the advertised URLs, or else the listen URLs without wildcards. */
function explicitPeerUrls({ flags, sourceByFlag }: ParsedEtcdSettings): readonly ServerUrl[] {
  const listening = sourceByFlag.has("listen-peer-urls") ? flags["listen-peer-urls"] : [];
  return flags["initial-advertise-peer-urls"] ?? listening.filter((url) => !isWildcard(url));
}

function withDefaultUrls({ flags, sourceByFlag }: ParsedEtcdSettings, own: NamedPeerUrl): EtcdFlags {
  // If the peer URL has a host name, listen on all addresses. The name may not resolve yet, or may resolve only to the
  // loopback address 127.0.1.1.
  const listening = isIP(own.host) !== 0 || isLoopback(own.host) ? own : { ...own, host: "0.0.0.0" };
  const reachable = (url: ServerUrl): ServerUrl => (isWildcard(url) ? { ...url, host: own.host } : url);
  const [client, ...further] = flags["listen-client-urls"];
  return {
    ...flags,
    name: own.name,
    "listen-peer-urls": sourceByFlag.has("listen-peer-urls") ? flags["listen-peer-urls"] : [listening],
    "initial-advertise-peer-urls": flags["initial-advertise-peer-urls"] ?? [own],
    "advertise-client-urls": flags["advertise-client-urls"] ?? [reachable(client), ...further.map(reachable)],
  };
}
