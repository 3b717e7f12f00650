/** Finds the peers for --discovery-srv in the same DNS SRV records that etcd uses. */
import {
  formatAddress,
  formatUrl,
  parseUrl,
  type HostAndPort,
  type ServerUrl,
} from "../../../base/config/peers.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";
import type { EtcdFlags } from "../flag-table.ts";
import type { NamedPeerUrl } from "../flag-values.ts";
import { shortHostName, type LocalMachine } from "./machine.ts";

/**
 * Looks up the peer URLs in the SRV records for https and for http. Rejects with RaftKvError "unavailable" if there are
 * no records. Also rejects if just one lookup fails, because a member with a partial list could bootstrap a second
 * cluster.
 */
export async function lookUpSrvPeerUrls(
  flags: EtcdFlags,
  machine: LocalMachine,
): Promise<readonly ServerUrl[]> {
  const suffix = flags["discovery-srv-name"] === null ? "" : `-${flags["discovery-srv-name"]}`;
  const secure = `_etcd-server-ssl${suffix}._tcp.${flags["discovery-srv"]}`;
  const plain = `_etcd-server${suffix}._tcp.${flags["discovery-srv"]}`;
  const lookUp = async (service: string, scheme: string): Promise<readonly ServerUrl[]> => {
    const targets = await machine.lookUpSrvTargets(service);
    if (typeof targets === "string")
      throw new RaftKvError("unavailable", `the DNS lookup of ${service} fails: ${targets}`);
    // `parseUrl` drops the SRV target ".", by which DNS says that the service is not offered.
    return targets.flatMap((target) => parseUrl(`${scheme}://${target}`) ?? []);
  };
  const urls = (await Promise.all([lookUp(secure, "https"), lookUp(plain, "http")])).flat();
  if (urls.length === 0)
    throw new RaftKvError("unavailable", `DNS has no SRV records for ${secure} or ${plain}`);
  const distinct = urls.filter(
    (url) => url === urls.find((other) => formatAddress(other) === formatAddress(url)),
  );
  if (distinct.length > MAX_MEMBERS)
    throw new RaftKvError("unavailable", `the SRV records name more than ${MAX_MEMBERS} members`);
  return distinct;
}

/**
 * Names each SRV target after its host. The local --name is ignored, because all members must derive the same names.
 * Otherwise they could disagree about which member the flag --survivor refers to.
 */
export function derivePeerNamesFromHosts(urls: readonly ServerUrl[]): readonly NamedPeerUrl[] {
  const areDistinct = new Set(urls.map(({ host }) => shortHostName(host))).size === urls.length;
  return Array.from(urls, (url) => {
    const name = areDistinct ? shortHostName(url.host) : `${url.host}-${url.port}`;
    return { ...url, name, sortKey: formatAddress(url) };
  });
}

/**
 * Converts the URLs from SRV records to an --initial-cluster value. This member (`own`) keeps its name, and the others
 * are named after their addresses.
 */
export function asInitialCluster(
  urls: readonly ServerUrl[],
  own: NamedPeerUrl,
): EtcdFlags["initial-cluster"] {
  const [first, ...further] = Array.from(urls, (url) => {
    const address = formatAddress(url);
    return { ...url, name: address === formatAddress(own) ? own.name : address, sortKey: address };
  });
  return first === undefined ? null : [first, ...further];
}

/**
 * Finds this member's SRV record by its configured peer URLs (`given`). If `given` is empty, the member's name or the
 * machine's addresses are used. Rejects with RaftKvError "unavailable" unless exactly one record matches. With
 * --auto-join, a member with a configured URL needs no record.
 */
export async function findOwnSrvRecord(
  urls: readonly ServerUrl[],
  given: readonly ServerUrl[],
  flags: EtcdFlags,
  machine: LocalMachine,
): Promise<ServerUrl> {
  const isNamed = (url: ServerUrl): boolean =>
    given.length > 0
      ? given.map(formatAddress).includes(formatAddress(url))
      : url.host === machine.hostName || shortHostName(url.host) === flags.name;
  const fitting = urls.some(isNamed)
    ? urls.filter(isNamed)
    : await recordsMatchingOwnIp(urls, given, machine);
  const [own, ...further] = fitting.length === 0 && flags["auto-join"] ? given.slice(0, 1) : fitting;
  if (own !== undefined && further.length === 0) return own;
  const what = `${own === undefined ? "none" : "more than one"} of the SRV records is that of this member`;
  const how = "correct them, or give --initial-advertise-peer-urls";
  throw new RaftKvError("unavailable", `${what}: ${how}. They are ${urls.map(formatUrl).join(", ")}`);
}

async function recordsMatchingOwnIp(
  urls: readonly ServerUrl[],
  given: readonly ServerUrl[],
  machine: LocalMachine,
): Promise<readonly ServerUrl[]> {
  const resolve = async ({ host, port }: ServerUrl): Promise<readonly HostAndPort[]> =>
    (await machine.addressesOf(host)).map((ip) => ({ host: ip, port }));
  const own = new Set((await Promise.all(given.map(resolve))).flat().map(formatAddress));
  const isOwn = (address: HostAndPort): boolean =>
    given.length > 0 ? own.has(formatAddress(address)) : machine.hasAddress(address.host);
  const resolved = await Promise.all(urls.map(resolve));
  const fitting = urls.filter((_, at) => resolved[at]?.some(isOwn));
  const unknown = urls.find((_, at) => resolved[at]?.length === 0);
  if (fitting.length === 0 && unknown !== undefined)
    throw new RaftKvError("unavailable", `cannot resolve ${unknown.host}, which may be this member`);
  return fitting;
}
