/** Tracks the certificates of the clients that are connected to this process, to find those that expire soon. */
import type { X509Certificate } from "node:crypto";
import type { TcpSocket } from "../tcp-socket.ts";

export interface ClientWithCertificate {
  readonly certificate: X509Certificate;
  readonly address: string;
  /** When the certificate expires, in milliseconds since the epoch. */
  readonly expiresAtMs: number;
}

const connectedClientsWithCertificate = new Set<ClientWithCertificate>();

/** Records a client's certificate for `clientsWithCertExpiringWithin`, until the connection closes. */
export function trackClientCertificateExpiry(connection: TcpSocket, certificate: X509Certificate): void {
  if (connection.destroyed) return;
  const address = connection.remoteAddress?.replace(/^::ffff:/, "") ?? "";
  const client = { certificate, address, expiresAtMs: Date.parse(certificate.validTo) };
  connectedClientsWithCertificate.add(client);
  connection.once("close", () => connectedClientsWithCertificate.delete(client));
}

/** Returns the connected clients whose certificates expire within `durationMs`, sorted by expiry. */
export function clientsWithCertExpiringWithin(durationMs: number): readonly ClientWithCertificate[] {
  const timeMs = Date.now() + durationMs;
  return [...connectedClientsWithCertificate]
    .filter(({ expiresAtMs }) => expiresAtMs < timeMs)
    .toSorted((a, b) => a.expiresAtMs - b.expiresAtMs);
}
