/**
 * How this process uses TLS: with one certificate for all connections that it opens, and one for those that it accepts.
 * Until this is configured, connections are not encrypted.
 */
import type { SecureContext } from "node:tls";
import { GrpcClient, type GrpcClientOptions } from "./grpc/client.ts";
import { openPlain, openTls, type ClientTls } from "./grpc/client-socket.ts";
import type { ByteStream } from "./grpc/tcp-socket.ts";
import { TlsCredentials, type TlsFiles } from "./grpc/tls-credentials.ts";
import type { ServerTls } from "./grpc/tls-port.ts";

export interface TlsOptions {
  readonly files: TlsFiles;
  /** Also open, or accept, connections without TLS if the other process does not use it. */
  readonly allowsPlain: boolean;
  /** Called when the files have changed and cannot be used any more. */
  readonly onProblem: (problem: string) => void;
}

let outgoing: ClientTls | null = null;
let incoming: ServerTls | null = null;

/**
 * Connects with TLS from now on. `onFailure` is called when a connection fails because of it. Throws RaftKvError
 * "failedPrecondition" if the files cannot be used.
 */
export function connectWithTls(
  { files, allowsPlain, onProblem, trustsAnyServer = false }: TlsOptions & Pick<ClientTls, "trustsAnyServer">,
  onFailure: (address: string, problem: string) => void = () => {},
): void {
  outgoing = { credentials: new TlsCredentials(files, onProblem), allowsPlain, trustsAnyServer, onFailure };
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
  const { files, allowsPlain, onProblem } = options;
  return { credentials: new TlsCredentials(files, onProblem), allowsPlain, needsClientCertificate };
}

/** Returns how the ports of this process use TLS; null: they do not. */
export function incomingTls(): ServerTls | null {
  return incoming;
}

/** Returns whether the ports of this process serve only clients with TLS. */
export function acceptsOnlyTls(): boolean {
  return incoming !== null && !incoming.allowsPlain;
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
export function outgoingContext(): SecureContext | null {
  return outgoing?.credentials.context ?? null;
}

/** Returns a client of another process of RaftKV. */
export function newGrpcClient(address: string, options: GrpcClientOptions): GrpcClient {
  return new GrpcClient(address, { ...options, open: socketOpener() });
}

/** Returns a function that connects to another process of RaftKV. */
export function socketOpener(): (address: string) => ByteStream {
  const tls = outgoing;
  return tls === null ? openPlain : (address) => openTls(address, tls);
}
