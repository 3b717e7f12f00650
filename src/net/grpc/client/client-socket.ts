/** The connections of clients. */
import { checkServerIdentity, connect as connectTls, type ConnectionOptions, type TLSSocket } from "node:tls";
import { socketProblem } from "../socket-problem.ts";
import { connectTcp, isSocketPath, type ByteStream } from "../tcp-socket.ts";
import { isForHost, nameRefusal, type AllowedNames, type RevocationList } from "../tls/tls-admission.ts";
import { presentedChain, verifiedChain } from "../tls/tls-chain.ts";
import type { TlsCredentials } from "../tls/tls-credentials.ts";

export interface ClientTls {
  readonly credentials: TlsCredentials;
  /** Connect without TLS to servers that do not have it yet. */
  readonly allowsPlain: boolean;
  /** Encrypt, but do not verify the certificates of servers. */
  readonly trustsAnyServer?: boolean;
  /** What the certificate of a server needs besides the host. Default: nothing. */
  readonly allowedNames?: AllowedNames | undefined;
  /** Servers with these certificates are not called. Default: none. */
  readonly revoked?: RevocationList | undefined;
  /** Called when a connection fails because of TLS. */
  readonly onFailure?: (address: string, problem: string) => void;
}

/** How long a server counts as one without TLS. */
const PLAIN_MS = 1000;

/** Until when addresses count as those of servers without TLS, on the clock of `performance.now()`. */
const plainUntilMs = new Map<string, number>();

/** Connects to "host:port"; the host may be an IPv6 address in brackets, or the path of a Unix socket. */
export function openPlain(address: string): ByteStream {
  const { host, port } = splitAddress(pinnedAddress(address));
  return connectTcp(host, port);
}

/** Like `openPlain`, but with TLS. The certificate of the server must be for the host in the address. */
export function openTls(address: string, tls: ClientTls): ByteStream {
  const { allowsPlain, onFailure } = tls;
  if (allowsPlain && performance.now() < (plainUntilMs.get(address) ?? 0)) return openPlain(address);
  const target = targetOf(address);
  const socket = connectVerified(target, target.servername ?? target.host ?? "", tls);
  socket.once("error", (error) => {
    const code = "code" in error ? String(error.code) : "";
    if (allowsPlain && code === "ERR_SSL_WRONG_VERSION_NUMBER") {
      plainUntilMs.set(address, performance.now() + PLAIN_MS);
    } else if (code.includes("_")) {
      // The codes of the operating system are like "ECONNREFUSED".
      onFailure?.(address, socketProblem(error));
    }
  });
  return socket;
}

/** As in etcd, a socket with a name like "host:port" needs a certificate for that host. Other sockets need one for localhost. */
function targetOf(address: string): ConnectionOptions {
  const pinned = pinnedAddress(address);
  const { host, port } = splitAddress(pinned);
  if (isSocketPath(host)) return { path: host, host: /^\.\/([^/]+):\d+$/.exec(host)?.[1] ?? "localhost" };
  const target = { host, port, noDelay: true };
  return pinned === address ? target : { ...target, servername: "localhost" };
}

/**
 * Begins a TLS connection to a server that needs a certificate for `host`. One that is refused is destroyed with an error, before later
 * listeners of "secureConnect" run. Write nothing secret before that event.
 */
export function connectVerified(target: ConnectionOptions, host: string, tls: ClientTls): TLSSocket {
  const socket = connectTls({
    ...target,
    secureContext: tls.credentials.context,
    ALPNProtocols: ["h2"],
    // `serverRefusal` does both.
    rejectUnauthorized: false,
    checkServerIdentity: () => undefined,
  });
  socket.once("secureConnect", () => {
    const refusal = tls.trustsAnyServer === true ? null : serverRefusal(socket, host, tls);
    if (refusal !== null) socket.destroy(Object.assign(new Error(refusal), { code: "ERR_TLS_CERT_REFUSED" }));
  });
  return socket;
}

/** Returns why a server is not called; null: it is. */
function serverRefusal(socket: TLSSocket, host: string, tls: ClientTls): string | null {
  const certificate = socket.getPeerCertificate(true);
  const presented = presentedChain(certificate);
  const chain = socket.authorized ? presented : verifiedChain(presented, tls.credentials.trusted, "server");
  if (typeof chain === "string") return chain;
  const [leaf] = chain;
  if (leaf === undefined) return "there was no certificate";
  const mismatch = checkServerIdentity(host, certificate);
  if (mismatch !== undefined) return mismatch.message;
  // `checkServerIdentity` also takes the common name, which `verifiedChain` has not compared with name constraints.
  if (!socket.authorized && !isForHost(leaf, host))
    return `the certificate lacks the alternative name ${host}`;
  return nameRefusal(leaf, tls.allowedNames) ?? tls.revoked?.refusal(chain) ?? null;
}

/** Replaces "localhost" by 127.0.0.1. If a server listens only there, another user of the machine can take its port on ::1. */
export function pinnedAddress(address: string): string {
  return address.replace(/^localhost:/, "127.0.0.1:");
}

/** Splits "host:port". The host may be an IPv6 address in brackets, which are left out. */
export function splitAddress(address: string): { readonly host: string; readonly port: number } {
  const colon = address.lastIndexOf(":");
  const host = address.slice(0, colon).replace(/^\[(.*)\]$/, "$1");
  return { host, port: Number(address.slice(colon + 1)) };
}
