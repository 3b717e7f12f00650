/**
 * How this process uses TLS: with one certificate for all connections that it opens, and one for those that it accepts.
 * Until this is configured, connections are not encrypted.
 */
import { GrpcClient, type GrpcClientOptions } from "./grpc/client/client.ts";
import { openPlain, openTls, type ClientTls } from "./grpc/client/client-socket.ts";
import type { ByteStream } from "./grpc/tcp-socket.ts";
import { TlsCredentials, type TlsFiles, type TlsProtocol } from "./grpc/tls/tls-credentials.ts";
import type { ServerTls } from "./grpc/tls/tls-port.ts";
import type { PeerUrls } from "./peer-urls.ts";

export interface TlsOptions extends Pick<ServerTls, "allowedNames" | "revoked" | "sourceRefusal"> {
  readonly files: TlsFiles;
  readonly protocol?: TlsProtocol;
  /** Also open, or accept, connections without TLS if the other process does not use it. */
  readonly allowsPlain: boolean;
  /** Called when the files have changed and cannot be used any more. */
  readonly onProblem: (problem: string) => void;
}

let outgoing: ClientTls | null = null;
let incoming: ServerTls | null = null;
let hasPlainPort = false;
let urls: PeerUrls | null = null;

/**
 * Connects with TLS from now on. `onFailure` is called when a connection fails because of it. Throws RaftKvError
 * "failedPrecondition" if the files cannot be used.
 */
export function connectWithTls(
  { files, protocol, onProblem, ...options }: TlsOptions & Pick<ClientTls, "trustsAnyServer">,
  onFailure: (address: string, problem: string) => void = () => {},
): void {
  outgoing = { ...options, credentials: new TlsCredentials(files, onProblem, protocol), onFailure };
}

/**
 * Accepts connections with TLS from now on. `needsClientCertificate`: serve only clients with a certificate of a trusted CA.
 * Throws as `connectWithTls`.
 */
export function listenWithTls(options: TlsOptions, needsClientCertificate: boolean): void {
  incoming = serverTls(options, needsClientCertificate);
}

/** Like `listenWithTls`, for a single port. */
export function serverTls(options: TlsOptions, needsClientCertificate: boolean): ServerTls {
  const { files, protocol, onProblem, ...others } = options;
  return { ...others, credentials: new TlsCredentials(files, onProblem, protocol), needsClientCertificate };
}

/** Notes that other servers can also connect to a port without TLS. */
export function listenAlsoWithoutTls(): void {
  hasPlainPort = true;
}

/** From now on, the URLs of a member decide whether it is called with TLS. */
export function connectByUrls(chosen: PeerUrls): void {
  urls = chosen;
}

/** Returns null if all processes are called alike. */
export function peerUrls(): PeerUrls | null {
  return urls;
}

/** Returns how the ports of this process use TLS; null: they do not. */
export function incomingTls(): ServerTls | null {
  return incoming;
}

/** Returns whether the ports of this process serve only clients with TLS. */
export function acceptsOnlyTls(): boolean {
  return incoming !== null && !incoming.allowsPlain && !hasPlainPort;
}

/** Returns whether the ports of this process serve only clients with a certificate. */
export function acceptsOnlyCertificates(): boolean {
  return acceptsOnlyTls() && incoming?.needsClientCertificate === true;
}

/** Returns whether this process opens connections with TLS, if the other side has it. */
export function connectsWithTls(): boolean {
  return outgoing !== null;
}

/** Returns what another library needs for a connection; null: do not use TLS. */
export function outgoingTls(): ClientTls | null {
  return outgoing;
}

/** Returns a client of another process of RaftKV. */
export function newGrpcClient(address: string, options: GrpcClientOptions): GrpcClient {
  return new GrpcClient(address, { ...options, open: socketOpener() });
}

/** Returns a function that connects to another process of RaftKV. */
export function socketOpener(): (address: string) => ByteStream {
  const [tls, chosen] = [outgoing, urls];
  // A process without TLS learns from the port what it lacks.
  const connect = (address: string, isTls: boolean): ByteStream =>
    isTls && tls !== null ? openTls(address, tls) : openPlain(address);
  return (address) => chosen?.open(address, connect) ?? connect(address, true);
}
