/** Helpers that read the peer's certificate and the handshake errors from Bun's TLS sockets. */
import type { DetailedPeerCertificate } from "node:tls";
import type { Socket } from "bun";

/**
 * Returns whether the peer simply disconnected during the handshake. This is normal for clients such as kube-apiserver.
 * If a handshake really fails, the peer sends a TLS alert.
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
  // `false` asks for the issuers too. Bun's types omit this parameter, but Bun's own `node:tls` module uses it.
  return (socket as unknown as SocketWithPeerChain).getPeerCertificate(false);
}

/** Returns the TLS library's error code for the peer's certificate, or null if the library accepted the certificate. */
export function tlsVerificationErrorCode(isAuthorized: boolean, error: Error | string | null): string | null {
  if (isAuthorized) return null;
  return String(error instanceof Error && "code" in error ? error.code : error);
}
