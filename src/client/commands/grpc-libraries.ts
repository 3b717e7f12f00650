/**
 * Loads the gRPC libraries for CLI commands, and opens channels that check server certificates as all other RaftKV
 * connections do. The libraries are loaded on demand, because they would add 3 MB to a member's heap, which every full
 * garbage collection scans.
 */
import { once } from "node:events";
import { isIP, type Socket } from "node:net";
import { connect } from "node:tls";
import type * as Grpc from "@grpc/grpc-js";
import type * as ProtoLoader from "@grpc/proto-loader";
import { OS_NETWORK } from "../../net/dialing/os-network.ts";
import {
  localhostToIpv4,
  serverCertificateError,
  type ClientTls,
} from "../../net/grpc/client/client-socket.ts";
import { tlsVerificationErrorCode } from "../../net/grpc/tls/tls-socket.ts";
import { MAX_MESSAGE_BYTES } from "../../net/wire/definition.ts";
import { hostOf, SocketChannel, type Channel } from "../core/channel.ts";

export function grpcJs(): typeof Grpc {
  const library = require("@grpc/grpc-js") as typeof Grpc;
  // grpc-js would print errors to stderr that the command reports anyway.
  library.setLogVerbosity(library.logVerbosity.NONE);
  return library;
}

export function protoLoader(): typeof ProtoLoader {
  return require("@grpc/proto-loader") as typeof ProtoLoader;
}

/** Returns a channel to "host:port". The channel uses plaintext if `tls` is null. */
export function openChannel(
  address: string,
  tls: ClientTls | null,
  round: number = 0,
  maxResponseBytes: number = MAX_MESSAGE_BYTES,
): Channel {
  return new SocketChannel(grpcJs(), localhostToIpv4(address), {
    resolveHostToIps: resolveHostName,
    timesAddressWasDialed: round,
    performTlsHandshake: tls === null ? null : (plain) => startTls(plain, hostOf(address), tls),
    options: {
      "grpc.max_receive_message_length": maxResponseBytes,
      "grpc.max_send_message_length": MAX_MESSAGE_BYTES,
    },
  });
}

/** Resolves a host name with RaftKV's own resolver, as all other connections of this process do. */
async function resolveHostName(host: string): Promise<readonly string[]> {
  const { resolver } = OS_NETWORK;
  const ips = await resolver.resolve(host);
  if (ips.length === 0) throw new Error(resolver.lookupErrorFor(host) ?? `${host} has no address`);
  return ips;
}

/** Makes the TLS handshake. Rejects if the server's certificate is not accepted. */
async function startTls(plain: Socket, host: string, tls: ClientTls): Promise<Socket> {
  const socket = connect({
    socket: plain,
    // SNI does not allow an IP address as the server name.
    servername: isIP(host) === 0 ? host : "localhost",
    secureContext: tls.credentials.context,
    ALPNProtocols: ["h2"],
    // `serverCertificateError` below checks the certificate chain and the host name instead.
    rejectUnauthorized: false,
    checkServerIdentity: () => undefined,
  });
  // Later socket errors can be ignored here, because grpc-js gets them through its HTTP/2 session.
  socket.on("error", () => {});
  await once(socket, "secureConnect");
  if (socket.destroyed) throw socket.errored ?? new Error("the connection was closed");
  const error = tlsVerificationErrorCode(socket.authorized, socket.authorizationError);
  const refusal = serverCertificateError(socket.getPeerCertificate(true), error, host, tls);
  if (refusal === null) return socket;
  socket.destroy();
  throw new Error(refusal);
}
