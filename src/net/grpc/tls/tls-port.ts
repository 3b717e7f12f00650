/** Accepts TLS connections, and verifies client certificates. */
import type { X509Certificate } from "node:crypto";
import type { Socket, SocketHandler, TCPSocketListener, TLSOptions, TLSUpgradeOptions } from "bun";
import { listenTcp, throwError, TcpSocket, type ByteStream } from "../tcp-socket.ts";
import {
  describeCertificate,
  reasonToRejectCertificateNames,
  type AllowedNames,
  type RevocationList,
} from "./tls-admission.ts";
import { certifiedConnectionsOf } from "./certified-connections.ts";
import { presentedChain, verifyCertificateChain, type CertificateList } from "./tls-chain.ts";
import type { TlsCredentials } from "./tls-credentials.ts";
import {
  isTlsProtocolError,
  isConnectionReset,
  tlsVerificationErrorCode,
  peerCertificate,
} from "./tls-socket.ts";
import { FairScheduler } from "../server/turn-queue.ts";
import { trackClientCertificateExpiry } from "./tls-clients.ts";

export interface ServerTls {
  readonly credentials: TlsCredentials;
  /** Serve only clients with a certificate of a trusted CA. */
  readonly needsClientCertificate: boolean;
  /** Ask for a certificate, and serve a client without a valid one as a client that has none. */
  readonly hasOptionalClientCertificate?: boolean;
  /** Serve clients without TLS, too. */
  readonly allowsPlain: boolean;
  /** The names that a client certificate must match, if one is required. By default any name is accepted. */
  readonly allowedNames?: AllowedNames | undefined;
  /** The revocation list against which client certificates are checked. Used only with `needsClientCertificate`. */
  readonly revoked?: RevocationList | undefined;
  /**
   * Checks a required client certificate against the connection's source IP address. Resolves to the reason to refuse
   * the client, or to null to accept it. The returned promise must always resolve.
   */
  readonly sourceRefusal?:
    ((certificate: X509Certificate, address: string) => Promise<string | null>) | undefined;
}

export function asksForClientCertificate(tls: ServerTls): boolean {
  return tls.needsClientCertificate || tls.hasOptionalClientCertificate === true;
}

/** The first byte of a connection with TLS. No other protocol that we serve begins like this. */
export const TLS_HANDSHAKE_BYTE = 0x16;

const ALPN_PROTOCOLS = Buffer.from("\x02h2\x08http/1.1", "latin1");

/**
 * The limit on bytes buffered before the handshake starts. A normal client sends only its ClientHello, about 2 KB,
 * until the server replies.
 */
const MAX_CLIENT_HELLO_BYTES = 16_384;

/**
 * Spreads TLS handshakes over turns of the event loop. Anyone can start one, and 1,000 at once would delay heartbeats
 * by 160 ms.
 */
const handshakeQueue = new FairScheduler();

/** The ClientHello bytes received so far on each connection that waits in `handshakeQueue`. */
const pendingClientHellos = new WeakMap<TcpSocket, Buffer>();

/**
 * The server reads at most this much from a rejected client. That is enough for the headers of the first request, which
 * the server answers with the reason for the rejection.
 */
const MAX_BYTES_FROM_REJECTED_CLIENT = 4096;

const schedulerForRejectedClients = new FairScheduler();

/** Used to enforce MAX_BYTES_FROM_REJECTED_CLIENT. */
const bytesReceivedPerRejectedClient = new WeakMap<TcpSocket, number>();

/** Bytes received while a certificate is checked against the source address or fresh revocations. The socket is paused, so they are few. */
const dataAwaitingAdmission = new WeakMap<TcpSocket, Buffer[]>();

/** Like `listenTcp`, but with TLS. Plaintext clients are refused unless `tls.allowsPlain` is set. */
export function listenTls(
  host: string,
  port: number,
  accept: (socket: ByteStream) => void,
  tls: ServerTls,
): TCPSocketListener {
  const acceptUnproven = (socket: TcpSocket): void => {
    socket.refusal = "the TLS handshake is not complete";
    accept(socket);
  };
  return listenTcp(host, port, acceptUnproven, (plain) => {
    const encrypted = createTlsSocketHandler(plain, tls);
    return {
      ...plain,
      data(socket, bytes) {
        const { data: connection } = socket;
        if (connection.hasReceivedBytes) return emitReceivedBytes(connection, bytes);
        if (bytes[0] === TLS_HANDSHAKE_BYTE || pendingClientHellos.has(connection)) {
          return queueHandshake(connection, bytes, (hello) => startTls(socket, hello, tls, encrypted));
        }
        connection.hasReceivedBytes = true;
        connection.refusal = tls.allowsPlain ? null : "this port accepts only connections with TLS";
        emitReceivedBytes(connection, bytes);
      },
    };
  });
}

/**
 * Emits received bytes as a "data" event. Even a rejected client's input is emitted, so that the server can answer its
 * first request with the reason. Parsing that input must not stall the server. So only the first
 * MAX_BYTES_FROM_REJECTED_CLIENT bytes are emitted, through a scheduler that limits the time spent in each turn.
 */
function emitReceivedBytes(connection: TcpSocket, bytes: Buffer): void {
  if (connection.refusal === null) return void connection.emit("data", bytes);
  const waiting = dataAwaitingAdmission.get(connection);
  if (waiting !== undefined) return void waiting.push(Buffer.from(bytes));
  const before = bytesReceivedPerRejectedClient.get(connection) ?? 0;
  if (before >= MAX_BYTES_FROM_REJECTED_CLIENT) return;
  bytesReceivedPerRejectedClient.set(connection, before + bytes.length);
  const start = Buffer.from(bytes.subarray(0, MAX_BYTES_FROM_REJECTED_CLIENT - before));
  schedulerForRejectedClients.add({
    run() {
      if (!connection.destroyed) connection.emit("data", start);
    },
  });
}

/** Buffers the first bytes of a connection while it waits in `handshakeQueue`, and then calls `start` with them. */
function queueHandshake(connection: TcpSocket, bytes: Buffer, start: (hello: Buffer) => void): void {
  const earlier = pendingClientHellos.get(connection);
  const hello = earlier === undefined ? bytes : Buffer.concat([earlier, bytes]);
  if (hello.length > MAX_CLIENT_HELLO_BYTES) return connection.destroy();
  pendingClientHellos.set(connection, hello);
  if (earlier !== undefined) return;
  handshakeQueue.add({
    run() {
      connection.hasReceivedBytes = true;
      if (!connection.destroyed) start(pendingClientHellos.get(connection) ?? hello);
      pendingClientHellos.delete(connection);
    },
  });
}

/**
 * Upgrades a connection to TLS. Each connection is upgraded separately, so that it uses the newest certificates.
 *
 * Bun's native TLS is used because it is cheaper. With 64 callers, it adds about 1 µs of CPU time per call, whereas
 * `node:tls` adds 2 to 4 µs.
 */
function startTls(
  socket: Socket<TcpSocket>,
  firstBytes: Buffer,
  settings: ServerTls,
  handler: SocketHandler<TcpSocket>,
): void {
  const { data: connection } = socket;
  const tls = {
    secureContext: settings.credentials.context.context,
    ALPNProtocols: ALPN_PROTOCOLS,
    requestCert: asksForClientCertificate(settings),
    // Complete the handshake even if the client's certificate is invalid, so that the response can give the reason.
    // With `true`, Bun would just close the connection.
    rejectUnauthorized: false,
  };
  // Bun's types omit `secureContext`, `isServer` and `initialData`, but Bun's own `node:tls` module passes these
  // options too.
  const options = { tls: tls as TLSOptions, isServer: true, initialData: firstBytes, data: connection };
  const upgrade: TLSUpgradeOptions<TcpSocket> = { ...options, socket: handler };
  const [encrypted, decrypted] = socket.upgradeTLS(upgrade);
  connection.switchToTlsSocket(decrypted);
  // The raw socket keeps emitting ciphertext, so attach it to a dummy stream without listeners.
  encrypted.data = new TcpSocket(encrypted);
  encrypted.data.hasReceivedBytes = true;
}

function createTlsSocketHandler(plain: SocketHandler<TcpSocket>, tls: ServerTls): SocketHandler<TcpSocket> {
  return {
    ...plain,
    open() {},
    data: ({ data }, bytes) => emitReceivedBytes(data, bytes),
    handshake(socket, isComplete, error) {
      if (isComplete) verifyClient(socket, tls);
      else if (error !== null && !isConnectionReset(error)) socket.data.emit("error", error);
    },
    error(socket, error) {
      // An error other than a TLS protocol error is a bug in a handler, and must end the process.
      if (isTlsProtocolError(error)) socket.data.emit("error", error);
      else setImmediate(() => throwError(error));
    },
  };
}

/**
 * Verifies the client's certificate after the handshake, and sets `connection.refusal` accordingly. Received bytes are
 * buffered until the check has finished.
 */
function verifyClient(socket: Socket<TcpSocket>, tls: ServerTls): void {
  const { data: connection } = socket;
  if (!asksForClientCertificate(tls)) return void (connection.refusal = null);
  const verified = clientCertificateOrRefusalReason(socket, tls);
  if (typeof verified === "string" && !tls.needsClientCertificate) return void (connection.refusal = null);
  if (typeof verified === "string")
    return void (connection.refusal = `this port needs a client certificate: ${verified}`);
  const { certificate, chain } = verified;
  const certified = certifiedConnectionsOf(tls);
  const admit = (): string | null => {
    const refusal = certified.refusalOf(certificate);
    if (refusal === null) certified.add(connection, chain, true);
    return refusal;
  };
  connection.certificate = certificate;
  trackClientCertificateExpiry(connection, certificate);
  // A Unix socket has no source address.
  const sourceRefusal = connection.unixSocketPath === null ? tls.sourceRefusal : undefined;
  const { refresh } = certified.policy;
  if (sourceRefusal === undefined && refresh === undefined) return void (connection.refusal = admit());
  const waiting: Buffer[] = [];
  dataAwaitingAdmission.set(connection, waiting);
  connection.pause();
  const release = (verdict: string | null): void => {
    dataAwaitingAdmission.delete(connection);
    connection.refusal = verdict ?? admit();
    connection.resume();
    for (const bytes of waiting) if (!connection.destroyed) emitReceivedBytes(connection, bytes);
  };
  void Promise.all([sourceRefusal?.(certificate, connection.remoteAddress ?? ""), refresh?.()]).then(
    ([verdict]) => release(verdict ?? null),
  );
}

/** Returns the client's certificate if it passes all checks, or else the reason to refuse the client. */
function clientCertificateOrRefusalReason(
  socket: Socket<TcpSocket>,
  tls: ServerTls,
): { readonly certificate: X509Certificate; readonly chain: CertificateList } | string {
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) return "there was none";
  const error = tlsVerificationErrorCode(socket.authorized, socket.getAuthorizationError());
  const verified = verifyCertificateChain(
    presentedChain(peerCertificate(socket)),
    error,
    tls.credentials,
    "client",
  );
  if (typeof verified === "string") return namingCertificate(verified, certificate);
  const problem =
    reasonToRejectCertificateNames(certificate, tls.allowedNames) ??
    tls.revoked?.revocationError(verified) ??
    null;
  return problem === null ? { certificate, chain: verified } : namingCertificate(problem, certificate);
}

/** Adds the certificate's name to a problem that names no certificate, or only a CA's. */
function namingCertificate(problem: string, certificate: X509Certificate): string {
  const name = describeCertificate(certificate);
  return problem.startsWith(`${name} `) ? problem : `${problem} (${name})`;
}
