/**
 * Reports expiring certificates of connected clients for `raftkv check`. Such a certificate does not fail the check,
 * because it may already have been renewed: an open connection still shows the certificate from its handshake.
 */
import { raftKvErrorOrRethrow, RaftKvError } from "../../../base/errors.ts";
import type { ExpiringClient, MemberStatus } from "../../../net/wire/wire.ts";
import type { FrontendClient } from "../../../client/commands/frontend-client.ts";

export async function clientCertificateWarnings(
  frontend: FrontendClient,
  members: readonly MemberStatus[],
  timeoutMs: number,
): Promise<readonly string[]> {
  const usesTls =
    frontend.dialer.tls !== null || members.some(({ server }) => server?.vitals?.certificateFile);
  if (!usesTls) return [];
  const reply = await frontend.call("ExpiringClients", {}, timeoutMs).catch(raftKvErrorOrRethrow);
  if (reply instanceof RaftKvError)
    return [`The certificates of clients are not checked: ${whyCertificatesUnchecked(reply)}.`];
  return [
    ...reply.clients.map(expiringCertificateNote),
    ...(reply.hasMore ? ["The certificates of further clients expire soon."] : []),
    ...reply.missing.map(
      ({ id, error }) => `The certificates of the clients of server ${id} are not checked: ${error}.`,
    ),
  ];
}

function whyCertificatesUnchecked(error: RaftKvError): string {
  return error.code === "permissionDenied" ? "that needs the rights of root" : error.message;
}

function expiringCertificateNote({ name, address, endMs }: ExpiringClient): string {
  const client = `${name || "without a name"}${address === "" ? "" : ` at ${address}`}`;
  const end = `${endMs < Date.now() ? "expired" : "expires"} at ${new Date(endMs).toISOString().replace(".000", "")}`;
  return `The client ${client} is connected with a certificate that ${end}. Renew it.`;
}
