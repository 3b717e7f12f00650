/** Opens outgoing sockets, in plaintext or with TLS. */
import { isIP } from "node:net";
import { checkServerIdentity, type DetailedPeerCertificate } from "node:tls";
import type { SocketHandler, TLSOptions } from "bun";
import { describeSocketError, TlsError } from "../socket-problem.ts";
import { connectTcp, isSocketPath, throwError, type ByteStream, type TcpSocket } from "../tcp-socket.ts";
import {
  isForHost,
  reasonToRejectCertificateNames,
  describeValidHosts,
  type AllowedNames,
  type RevocationList,
} from "../tls/tls-admission.ts";
import { certifiedConnectionsOf } from "../tls/certified-connections.ts";
import { presentedChain, verifyCertificateChain } from "../tls/tls-chain.ts";
import type { TlsCredentials } from "../tls/tls-credentials.ts";
import {
  isTlsProtocolError,
  isConnectionReset,
  tlsVerificationErrorCode,
  peerCertificate,
} from "../tls/tls-socket.ts";

export interface ClientTls {
  readonly credentials: TlsCredentials;
  /** Falls back to plaintext for servers that have not enabled TLS yet. */
  readonly allowsPlain: boolean;
  /** Encrypt, but do not verify the certificates of servers. */
  readonly trustsAnyServer?: boolean;
  /** Names that the server's certificate must match in addition to its host. By default there is no such restriction. */
  readonly allowedNames?: AllowedNames | undefined;
  /** Revoked certificates. A server that presents one is rejected. */
  readonly revoked?: RevocationList | undefined;
  /** Called when a connection fails because of TLS. */
  readonly onFailure?: (address: string, problem: string) => void;
}

const ALPN_PROTOCOLS = Buffer.from("\x02h2", "latin1");

/** How long to dial a server in plaintext after it turned out not to speak TLS. */
const PLAINTEXT_FALLBACK_TTL_MS = 1000;

/** For each address, the `performance.now()` time until which it is dialed in plaintext. */
const usePlaintextUntilMsByAddress = new Map<string, number>();

/**
 * Opens a plaintext connection to "host:port". The host may be an IPv6 address in brackets, or a Unix socket path. Pass
 * the resolved `ip` for a host name, because Bun's own DNS lookup would block a thread that also syncs files.
 */
export function openPlaintextSocket(address: string, ip?: string): ByteStream {
  const { host, port } = hostAndPortToDial(address, ip);
  return connectTcp(host, port);
}

/** Opens a TLS connection to `address`, at `ip` if given. The server's certificate must match the host in `address`. */
export function openTls(address: string, tls: ClientTls, ip?: string): ByteStream {
  if (tls.allowsPlain && performance.now() < (usePlaintextUntilMsByAddress.get(address) ?? 0))
    return openPlaintextSocket(address, ip);
  const { host, port } = hostAndPortToDial(address, ip);
  const certified = expectedCertificateHost(address);
  const options = {
    // Bun's types omit the option `secureContext`, but it works: Bun's own `node:tls` module uses it.
    secureContext: tls.credentials.context.context,
    ALPNProtocols: ALPN_PROTOCOLS,
    // SNI does not allow IP addresses.
    serverName: isIP(certified) === 0 ? certified : undefined,
    // `serverCertificateError` verifies the certificate after the handshake instead.
    rejectUnauthorized: false,
  };
  return connectTcp(host, port, {
    bunTlsOptions: options as TLSOptions,
    handler: createTlsSocketHandler(address, tls),
  });
}

function hostAndPortToDial(address: string, ip: string | undefined): ReturnType<typeof splitAddress> {
  const { host, port } = splitAddress(localhostToIpv4(address));
  return { host: isIP(host) === 0 ? (ip ?? host) : host, port };
}

/**
 * Returns the host that the server's certificate must match. As in etcd, that is "localhost" for a Unix socket, unless
 * the socket's file name has the form "host:port".
 */
function expectedCertificateHost(address: string): string {
  const { host } = splitAddress(address);
  return isSocketPath(host) ? (/^\.\/([^/]+):\d+$/.exec(host)?.[1] ?? "localhost") : host;
}

function createTlsSocketHandler(address: string, tls: ClientTls): SocketHandler<TcpSocket> {
  const fail = (connection: TcpSocket, error: Error): void => {
    if (connection.destroyed) return;
    if (tls.allowsPlain && error.message.endsWith(":WRONG_VERSION_NUMBER"))
      usePlaintextUntilMsByAddress.set(address, performance.now() + PLAINTEXT_FALLBACK_TTL_MS);
    else tls.onFailure?.(address, describeSocketError(error));
    connection.onError(new TlsError(error.message, { cause: error }));
  };
  return {
    handshake(socket, isAccepted, error) {
      // Detect a connection that was lost during the handshake. `isAccepted` alone does not show that: it is also false
      // for a host name mismatch, which `serverCertificateError` handles below.
      if (!isAccepted && (error === null || isConnectionReset(error))) return socket.data.destroy();
      if (error !== null && isTlsProtocolError(error)) return fail(socket.data, error);
      const refusal = serverCertificateError(
        peerCertificate(socket),
        tlsVerificationErrorCode(socket.authorized, error),
        expectedCertificateHost(address),
        tls,
      );
      if (refusal !== null) return fail(socket.data, new Error(refusal));
      // The expiry of a server's certificate ends no connection, because that would stop a working cluster.
      if (tls.revoked !== undefined && tls.trustsAnyServer !== true)
        certifiedConnectionsOf(tls).add(socket.data, presentedChain(peerCertificate(socket)), false);
      socket.data.emit("handshake");
      socket.data.onReady();
    },
    data({ data }, bytes) {
      if (!data.destroyed) data.emit("data", bytes);
    },
    error(socket, error) {
      if (isTlsProtocolError(error)) fail(socket.data, error);
      else setImmediate(() => throwError(error));
    },
  };
}

/** Verifies a server's certificate for `host`. Returns the reason to reject it, or null. `error` comes from `tlsVerificationErrorCode`. */
export function serverCertificateError(
  certificate: DetailedPeerCertificate | undefined,
  error: string | null,
  host: string,
  tls: ClientTls,
): string | null {
  if (tls.trustsAnyServer === true) return null;
  const presented = presentedChain(certificate);
  const chain = verifyCertificateChain(presented, error, tls.credentials, "server");
  if (typeof chain === "string") return chain;
  const [leaf] = chain;
  if (leaf === undefined || certificate === undefined) return "there was no certificate";
  const mismatch = checkServerIdentity(host, certificate);
  if (mismatch !== undefined) return `the certificate does not match ${host}: ${describeValidHosts(leaf)}`;
  // If `error` is set, the TLS library rejected the certificate, but `verifyCertificateChain` accepted it. That
  // function does not check the common name against the CAs' name constraints, so the common name cannot be trusted.
  // `checkServerIdentity` may have relied on the common name, so also require a matching subject alternative name.
  if (error !== null && !isForHost(leaf, host))
    return `the certificate lacks the alternative name ${host}: ${describeValidHosts(leaf)}`;
  return (
    reasonToRejectCertificateNames(leaf, tls.allowedNames) ?? tls.revoked?.revocationError(chain) ?? null
  );
}

/**
 * Replaces "localhost" with 127.0.0.1. The name may also resolve to ::1. If the server listens only on 127.0.0.1, any
 * local user could listen on the same port of ::1 and receive the client's calls.
 */
export function localhostToIpv4(address: string): string {
  return address.replace(/^localhost:/, "127.0.0.1:");
}

/** Splits "host:port". The host may be an IPv6 address in brackets, which are left out. */
export function splitAddress(address: string): { readonly host: string; readonly port: number } {
  const colon = address.lastIndexOf(":");
  const host = address.slice(0, colon).replace(/^\[(.*)\]$/, "$1");
  return { host, port: Number(address.slice(colon + 1)) };
}
