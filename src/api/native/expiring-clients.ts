/**
 * Lists the clients whose certificates expire soon. The list is not part of the Status reply, because unauthenticated
 * callers may call Status.
 */
import type { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";
import { commonNameOf } from "../../net/grpc/tls/tls-admission.ts";
import { clientsWithExpiringCert } from "../../net/grpc/tls/tls-clients.ts";
import type { ExpiringClient, ExpiringClientsReply } from "../../net/wire/wire.ts";
import { askMembers } from "../ask-members.ts";
import type { Handlers } from "../rpc-server.ts";

const MAX_LISTED_CLIENTS = 10;

/** Returns the handler of ExpiringClients. `identity` identifies this member, and is null at a frontend. */
export function createExpiringClientCertsHandler(
  current: CurrentCluster,
  identity: Pick<ServerIdentity, "clusterId" | "serverId"> | null,
): Handlers<"FrontEnd">["ExpiringClients"] {
  const own = identity && { identity, read: localClientsWithExpiringCerts };
  const method = ["FrontEnd", "ExpiringClients"] as const;
  return (args, call) =>
    askMembers(
      {
        currentCluster: current,
        incomingCall: call,
        method,
        args,
        localMember: own,
      },
      (answers) => {
        const replies = answers.flatMap(({ reply }) => reply ?? []);
        // `own` is null in a frontend. A frontend relies on the members to check the caller's permissions, so it
        // reveals the clients connected to it only if a member has accepted the call.
        if (own === null && replies.length > 0) replies.push(localClientsWithExpiringCerts());
        const earliest = buildExpiringClientsReply(
          replies.flatMap(({ clients }) => clients).toSorted((a, b) => a.endMs - b.endMs),
        );
        return {
          ...earliest,
          hasMore: [earliest, ...replies].some(({ hasMore }) => hasMore),
          missing: answers.filter(({ reply }) => reply === null).map(({ id, error }) => ({ id, error })),
        };
      },
    );
}

function localClientsWithExpiringCerts(): ExpiringClientsReply {
  const clients = clientsWithExpiringCert();
  // Deduplicate first: parsing a common name is slow, and thousands of connections can share one certificate.
  const distinct = new Map(
    clients.map((client) => [`${client.expiresAtMs} ${client.certificate.subject}`, client]),
  );
  return buildExpiringClientsReply(
    distinct.values().map(({ certificate, address, expiresAtMs }) => ({
      name: commonNameOf(certificate),
      address,
      endMs: expiresAtMs,
    })),
  );
}

/** Returns the first MAX_LISTED_CLIENTS distinct certificates. */
function buildExpiringClientsReply(all: Iterable<ExpiringClient>): ExpiringClientsReply {
  const clients: ExpiringClient[] = [];
  const reply = { code: "OK", error: "", clients, missing: [] } as const;
  for (const client of all) {
    if (clients.some(({ name, endMs }) => name === client.name && endMs === client.endMs)) continue;
    if (clients.length === MAX_LISTED_CLIENTS) return { ...reply, hasMore: true };
    clients.push(client);
  }
  return { ...reply, hasMore: false };
}
