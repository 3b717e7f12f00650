/** Helpers that read the peer's certificate and the handshake errors from Bun's TLS sockets. */
import type { DetailedPeerCertificate } from "node:tls";
import type { Socket } from "bun";

/**
 * Returns whether the peer simply disconnected during the handshake. Healthy clients such as kube-apiserver do; a real
 * failure sends an alert.
 */
export function isConnectionReset(error: Error): boolean {
  return "code" in error && error.code === "ECONNRESET";
}

/** Returns whether the other side has sent an alert, or something that is not TLS. */
export function isTlsProtocolError(error: Error): boolean {
  return "code" in error && error.code === "EPROTO";
}

interface SocketWithPeerChain {
  getPeerCertificate(isAbbreviated: false): DetailedPeerCertificate | undefined;
}

/** Returns the certificate of the other side, with its issuers. */
export function peerCertificate(socket: Socket<unknown>): DetailedPeerCertificate | undefined {
  // This parameter is missing from Bun's types, but its `node:tls` passes it the same way.
  return (socket as unknown as SocketWithPeerChain).getPeerCertificate(false);
}

/** Returns the code with which the TLS library has refused the other side's certificate; null: it has accepted it. */
export function tlsVerificationErrorCode(isAuthorized: boolean, error: Error | string | null): string | null {
  if (isAuthorized) return null;
  return String(error instanceof Error && "code" in error ? error.code : error);
}
