/** TLS for `@grpc/grpc-js`, with the same checks of a server's certificate as on all other connections. */
import { once } from "node:events";
import { isIP } from "node:net";
import { connect } from "node:tls";
import { CallCredentials, ChannelCredentials, credentials, type experimental } from "@grpc/grpc-js";
import { serverRefusal, type ClientTls } from "../net/grpc/client/client-socket.ts";

/** Returns the credentials for a server that needs a certificate for `host`. `tls` null: without TLS. */
export function channelCredentials(host: string, tls: ClientTls | null): ChannelCredentials {
  return tls === null ? credentials.createInsecure() : new VerifyingCredentials(host, tls);
}

class VerifyingCredentials extends ChannelCredentials {
  readonly #host: string;
  readonly #tls: ClientTls;

  constructor(host: string, tls: ClientTls) {
    super();
    this.#host = host;
    this.#tls = tls;
  }

  _isSecure(): boolean {
    return true;
  }

  _equals(other: ChannelCredentials): boolean {
    return other === this;
  }

  _createSecureConnector(): experimental.SecureConnector {
    // The name that is sent to the server must not be an IP address.
    const servername = isIP(this.#host) === 0 ? this.#host : "localhost";
    return {
      connect: async (plain) => {
        const socket = connect({
          socket: plain,
          servername,
          secureContext: this.#tls.credentials.context,
          ALPNProtocols: ["h2"],
          // `serverRefusal` does both.
          rejectUnauthorized: false,
          checkServerIdentity: () => undefined,
        });
        // Errors after the handshake reach the library through its HTTP/2 session.
        socket.on("error", () => {});
        await once(socket, "secureConnect");
        if (socket.destroyed) throw socket.errored ?? new Error("the connection was closed");
        const refusal = serverRefusal(
          socket.getPeerCertificate(true),
          socket.authorized,
          this.#host,
          this.#tls,
        );
        if (refusal === null) return { socket, secure: true };
        socket.destroy();
        throw new Error(refusal);
      },
      waitForReady: () => Promise.resolve(),
      getCallCredentials: () => CallCredentials.createEmpty(),
      destroy: (): void => {},
    };
  }
}
