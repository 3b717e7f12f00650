/**
 * Lists and probes the source's members. A member may advertise an address, such as localhost, at which this machine
 * reaches a different server. Members are therefore identified by id, not by address.
 */
import { formatAddress, isLocalAddress, parseUrl } from "../base/config/peers.ts";
import { raftKvErrorOrRethrow, nullIfRaftKvError, RaftKvError } from "../base/errors.ts";
import type { SourceMember } from "../net/wire/wire.ts";
import { RPCS } from "../client/core/rpcs.ts";
import { STATUS_RPC, parseEtcdVersion } from "./rpc/calls.ts";
import { isTransientFailure, ClusterLink, type ClusterLinkOptions } from "./rpc/link.ts";

export const IDENTIFY_SERVER_TIMEOUT_MS = 1000;

/** The identity that a server reports. A field is "" if the server has refused to reveal it. */
interface ReportedIdentity {
  readonly clusterId: string;
  readonly memberId: string;
  readonly version: string;
}

/**
 * Resolves to the source's members, without the addresses that could lead to the wrong server: duplicates, and local
 * addresses (such as localhost) if the source is on another machine.
 */
export async function advertisedMembers(source: ClusterLink): Promise<readonly SourceMember[]> {
  const { members } = await source.call(RPCS.members, {});
  const all = members.flatMap(({ clientURLs, peerURLs }) => urlsToAddresses([...clientURLs, ...peerURLs]));
  const isOwn = (address: string): boolean =>
    all.indexOf(address) === all.lastIndexOf(address) &&
    (isLocalAddress(source.address) || !isLocalAddress(address));
  return members.map(({ ID, name, clientURLs, peerURLs }) => ({
    id: ID.toString(16),
    name: name || ID.toString(16),
    clientAddresses: urlsToAddresses(clientURLs).filter(isOwn),
    peerAddresses: urlsToAddresses(peerURLs).filter(isOwn),
  }));
}

export async function advertisedAddresses(source: ClusterLink): Promise<readonly string[]> {
  return (await advertisedMembers(source)).flatMap(({ clientAddresses }) => clientAddresses);
}

function urlsToAddresses(urls: readonly string[]): readonly string[] {
  return [...new Set(urls.flatMap((url) => parseUrl(url) ?? []).map(formatAddress))];
}

/**
 * Resolves to the identity of the server at the address, or to null if no server answers. Logs in when necessary,
 * unless `how` is "callWithoutLoginRetry".
 */
export async function identifyServerAt(
  cluster: ClusterLinkOptions,
  address: string,
  how: "call" | "callWithoutLoginRetry",
): Promise<ReportedIdentity | null> {
  using link = new ClusterLink(cluster, address);
  const status = await link[how](STATUS_RPC, {}, IDENTIFY_SERVER_TIMEOUT_MS).catch(raftKvErrorOrRethrow);
  if (status instanceof RaftKvError)
    return isTransientFailure(status) ? null : await identifyServerFromWatchHeader(cluster, link);
  return identityFromHeader(status.header, status.version);
}

/**
 * Identifies a server that refuses the Status call, as etcd 3.6 does without a login. Even when the server refuses a
 * watch, the response header contains the cluster id and the member id.
 */
async function identifyServerFromWatchHeader(
  { dialer }: ClusterLinkOptions,
  link: ClusterLink,
): Promise<ReportedIdentity> {
  const timer = dialer.network.clock.setTimer(IDENTIFY_SERVER_TIMEOUT_MS, () => link[Symbol.dispose]());
  const answers = link.stream(RPCS.watch, { create_request: { key: Buffer.from("health") } });
  const first = await answers.next().catch(nullIfRaftKvError);
  timer.cancel();
  return identityFromHeader(first?.value ? RPCS.watch.responseDeserialize(first.value).header : null, "");
}

function identityFromHeader(
  header: { readonly cluster_id: bigint; readonly member_id: bigint } | null,
  version: string,
): ReportedIdentity {
  return {
    clusterId: header?.cluster_id.toString(16) ?? "",
    memberId: header?.member_id.toString(16) ?? "",
    version,
  };
}

/**
 * Resolves to whether every member runs etcd 3.`minor` or later. A member that does not report its version is assumed
 * to be one minor version behind the member that `source` is connected to.
 */
export async function allMembersHaveMinVersion(
  cluster: ClusterLinkOptions,
  source: ClusterLink,
  minor: number,
): Promise<boolean> {
  const { version, header } = await source.call(STATUS_RPC, {});
  if (parseEtcdVersion(version).minor !== minor) return parseEtcdVersion(version).minor > minor;
  const isAsNew = async ({ id, clientAddresses }: SourceMember): Promise<boolean> => {
    if (id === header?.member_id.toString(16)) return true;
    const answers = await Promise.all(
      clientAddresses.map((address) => identifyServerAt(cluster, address, "call")),
    );
    return answers.some(
      (answer) => answer?.memberId === id && parseEtcdVersion(answer.version).minor >= minor,
    );
  };
  source.allMembersRunAtLeastThisMinorVersion ??= (
    await Promise.all((await advertisedMembers(source)).map(isAsNew))
  ).every(Boolean);
  return source.allMembersRunAtLeastThisMinorVersion;
}
