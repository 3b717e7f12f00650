/**
 * Adapts the member list for a client that has come through a frontend. Some clients replace their endpoints with the
 * listed client URLs, and the frontend may be all that they can reach. So the list gets the frontend's URL, as the client
 * has dialled it, and loses the URLs that are known not to work for that client.
 *
 * Example: a container publishes port 8001, and its members listen on localhost. A client outside has another localhost,
 * whose port 9001 may belong to another cluster. So one member is listed with the frontend's URL, and the others with none.
 */
import { formatUrl, parseUrl } from "../../../base/config/peers.ts";
import { isLoopback } from "../../../base/loopback.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { Metadata } from "../../../net/grpc/metadata.ts";
import type { ServerCall } from "../../../net/grpc/server/server-call.ts";
import { FORWARDED_HOST_HEADER } from "../../http/json-metadata.ts";
import type { Members } from "../../members.ts";

/** The frontend's URL, followed by " local" if the connection comes from the frontend's machine. */
const FRONTEND_URL_HEADER = "raftkv-frontend";

/** A client sends this metadata to get the members' own URLs from a frontend. */
export const OWN_URLS_HEADER = "raftkv-own-urls";

export interface FrontendPort {
  readonly port: number;
  readonly isEncrypted: boolean;
}

type ListedMembers = ReturnType<Members["list"]>;

/** Returns the metadata with which a frontend forwards MemberList. */
export function describeFrontendToMember(call: ServerCall, { port, isEncrypted }: FrontendPort): Metadata {
  if (call.header(OWN_URLS_HEADER) !== null) return [];
  const { localAddress = "localhost", remoteAddress, isInProcess } = call.connection;
  const isTls = isEncrypted || call.header(":scheme") === "https";
  const dialled = `${isTls ? "https" : "http"}://${call.header(FORWARDED_HOST_HEADER) ?? call.header(":authority")}`;
  // HTTP leaves out its usual port. A gRPC client that names no port has given only the name that it expects for TLS.
  const url = parseUrl(dialled) ??
    parseUrl(`${dialled}:${isInProcess ? (isTls ? 443 : 80) : port}`) ?? {
      host: withoutIpv6Prefix(localAddress),
      port,
      isTls,
    };
  const from = withoutIpv6Prefix(remoteAddress ?? "");
  const isLocal = isLoopback(from) || from === url.host;
  return [[FRONTEND_URL_HEADER, formatUrl(url) + (isLocal ? " local" : "")]];
}

/** `self` is the member that answers. `isRefusedByMembers` says that the client lacks a certificate for the members' ports. */
export function withUrlsThatClientCanUse(
  members: ListedMembers,
  self: MemberId,
  call: Pick<ServerCall, "header">,
  isRefusedByMembers: boolean,
): ListedMembers {
  const [frontendUrl = "", place] = call.header(FRONTEND_URL_HEADER)?.split(" ") ?? [];
  if (frontendUrl === "") return members;
  const isUsable = (url: string): boolean =>
    !isRefusedByMembers && (place === "local" || !isLoopback(parseUrl(url)?.host ?? ""));
  // The frontend's URL is added once, so that `etcdctl --cluster` does not report its health in place of a member's.
  // Clients skip learners, and members that have not started.
  const voters = members.filter(({ voter, name }) => voter && name !== "");
  const bearer = voters.find(({ id }) => id === self) ?? voters[0];
  return members.map((member) => {
    const usable = member.clientUrls.filter(isUsable);
    return { ...member, clientUrls: member === bearer ? [...new Set([...usable, frontendUrl])] : usable };
  });
}

/** A socket that listens on "::" reports IPv4 addresses with a prefix. */
function withoutIpv6Prefix(address: string): string {
  return address.replace(/^::ffff:/, "");
}
