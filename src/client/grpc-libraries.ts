/**
 * The gRPC libraries that commands use, with the same checks of a server's certificate as on all other connections. They are loaded on
 * demand: in a member they would take 3 MB, which every full garbage collection visits.
 */
import { once } from "node:events";
import { isIP, type Socket } from "node:net";
import { connect } from "node:tls";
import type * as Grpc from "@grpc/grpc-js";
import type * as ProtoLoader from "@grpc/proto-loader";
import { serverRefusal, type ClientTls } from "../net/grpc/client/client-socket.ts";
import { libraryError } from "../net/grpc/tls/tls-socket.ts";
import { registerResolver } from "./grpc-resolver.ts";

export function grpcJs(): typeof Grpc {
  const library = require("@grpc/grpc-js") as typeof Grpc;
  // It logs errors to stderr, which it also returns.
  library.setLogVerbosity(library.logVerbosity.NONE);
  registerResolver(library);
  return library;
}

export function protoLoader(): typeof ProtoLoader {
  return require("@grpc/proto-loader") as typeof ProtoLoader;
}

/** Returns the credentials for a server that needs a certificate for `host`. `tls` null: without TLS. `onError` gets the errors of TLS, of which the library keeps only a text. */
export function channelCredentials(
  host: string,
  tls: ClientTls | null,
  onError: (error: Error) => void,
): Grpc.ChannelCredentials {
  const grpc = grpcJs();
  if (tls === null) return grpc.credentials.createInsecure();
  const connector: Grpc.experimental.SecureConnector = {
    async connect(plain) {
      const securing = secured(plain, host, tls);
      securing.then((socket) => socket.on("error", onError), onError);
      return { socket: await securing, secure: true };
    },
    waitForReady: () => Promise.resolve(),
    getCallCredentials: () => grpc.CallCredentials.createEmpty(),
    destroy: (): void => {},
  };
  class VerifyingCredentials extends grpc.ChannelCredentials {
    _isSecure(): boolean {
      return true;
    }

    _equals(other: Grpc.ChannelCredentials): boolean {
      return other === this;
    }

    _createSecureConnector(): Grpc.experimental.SecureConnector {
      return connector;
    }
  }
  return new VerifyingCredentials();
}

/** Rejects if the server is refused. */
async function secured(plain: Socket, host: string, tls: ClientTls): Promise<Socket> {
  const socket = connect({
    socket: plain,
    // The name that is sent to the server must not be an IP address.
    servername: isIP(host) === 0 ? host : "localhost",
    secureContext: tls.credentials.context,
    ALPNProtocols: ["h2"],
    // `serverRefusal` does both.
    rejectUnauthorized: false,
    checkServerIdentity: () => undefined,
  });
  // Errors after the handshake reach the library through its HTTP/2 session.
  socket.on("error", () => {});
  await once(socket, "secureConnect");
  if (socket.destroyed) throw socket.errored ?? new Error("the connection was closed");
  const error = libraryError(socket.authorized, socket.authorizationError);
  const refusal = serverRefusal(socket.getPeerCertificate(true), error, host, tls);
  if (refusal === null) return socket;
  socket.destroy();
  throw new Error(refusal);
}
