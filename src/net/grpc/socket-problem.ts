import { isIP } from "node:net";
import { isLoopback } from "../../base/loopback.ts";

export const UNTRUSTED_CA_MESSAGE = "the certificate is not signed by a trusted CA";
const REJECTED_BY_PEER_MESSAGE = "the other side does not trust the certificate of this process";

export const MISSING_SIGNATURE_USAGE_MESSAGE =
  "the key usage of the certificate lacks digitalSignature: issue it again with that usage (in cfssl: signing)";

const TLS_ERROR_EXPLANATIONS: Readonly<Record<string, string>> = {
  "key usage bit incorrect": MISSING_SIGNATURE_USAGE_MESSAGE,
  "no shared cipher": "the two sides have no cipher suite in common",
  "unsupported protocol": "the two sides have no version of TLS in common",
  "sslv3 alert bad certificate": REJECTED_BY_PEER_MESSAGE,
  "tlsv1 alert unknown ca": REJECTED_BY_PEER_MESSAGE,
  "wrong version number": "the other side does not use TLS",
};

/** Returns a readable description of a socket error, decoding TLS errors such as "error:1000…:OPENSSL_internal:BAD_DECRYPT". */
export function describeSocketError({ message }: Error): string {
  const code = /^error:.*:([A-Z0-9_]+)$/.exec(message)?.[1];
  const problem = code?.replaceAll("_", " ").toLowerCase() ?? message;
  return TLS_ERROR_EXPLANATIONS[problem] ?? problem;
}

/** The error of a connection that failed because of the TLS protocol or a certificate. */
export class TlsError extends Error {}

/**
 * Returns a clearer error for a failure of `Bun.connect`, which reports ECONNREFUSED even for an unreachable machine or
 * network.
 *
 * Set `isSent` if the error arrived after `Bun.connect` had returned. An earlier error means that no packet was sent,
 * so it cannot come from the remote machine.
 */
export function explainConnectError(
  cause: NodeJS.ErrnoException,
  host: string,
  isSent: boolean,
): NodeJS.ErrnoException {
  const explained = (message: string, code: string | undefined = cause.code): Error =>
    Object.assign(new Error(message, { cause }), { code });
  if (cause.code === "ENOENT") return explained("the socket does not exist");
  if (cause.code !== "ECONNREFUSED") return explained(`the system reports ${cause.code ?? cause.message}`);
  if (isLoopback(host) || isIP(host) === 0) return explained("the port is closed");
  if (isSent) return explained("the port is closed, or the machine is unreachable");
  return explained("this machine has no route there, or no free socket", "ENETUNREACH");
}

/** Error codes which mean that no process serves the address. ENOENT is for a missing Unix socket. */
const SERVER_ABSENT_ERROR_CODES: ReadonlySet<unknown> = new Set([
  "ECONNREFUSED",
  "ECONNRESET",
  "EPIPE",
  "ENOENT",
]);

/** Returns whether a connection failed because no process serves its address. */
export function isConnectionRefusedError(error: Error): boolean {
  return "code" in error && SERVER_ABSENT_ERROR_CODES.has(error.code);
}
