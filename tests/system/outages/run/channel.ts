/**
 * A gRPC connection to one address. It is made again with the next call, because a client's backoff would be measured as a pause.
 * With the JSON API, each waiting call would cost a connection and a TLS handshake.
 */
import {
  connect,
  constants,
  type ClientHttp2Session,
  type IncomingHttpHeaders,
  type SecureClientSessionOptions,
} from "node:http2";

const PREFIX_BYTES = 5;

export class Channel {
  readonly #url: string;
  readonly #options: SecureClientSessionOptions;
  #session: ClientHttp2Session | null = null;

  constructor(url: string, options: SecureClientSessionOptions) {
    this.#url = url;
    this.#options = options;
  }

  /** Sends one message, and resolves to the one that answers it. */
  call(path: string, message: Uint8Array, timeoutMs: number): Promise<Buffer> {
    return new Promise((resolve, reject) => {
      const stream = this.#connected().request({
        ":method": "POST",
        ":path": path,
        "content-type": "application/grpc",
        "grpc-timeout": `${timeoutMs}m`,
        te: "trailers",
      });
      const timer = setTimeout(() => {
        reject(new Error("timed out"));
        stream.close(constants.NGHTTP2_CANCEL);
      }, timeoutMs);
      const chunks: Buffer[] = [];
      let headers: IncomingHttpHeaders = {};
      stream.on("response", (first) => (headers = first));
      stream.on("trailers", (last) => (headers = last));
      stream.on("data", (chunk: Buffer) => chunks.push(chunk));
      stream.on("error", reject);
      stream.on("close", () => {
        clearTimeout(timer);
        if (headers["grpc-status"] === "0") resolve(Buffer.concat(chunks).subarray(PREFIX_BYTES));
        else reject(new Error(String(headers["grpc-message"] ?? "closed without a status")));
      });
      const prefix = Buffer.alloc(PREFIX_BYTES);
      prefix.writeUInt32BE(message.length, 1);
      stream.end(Buffer.concat([prefix, message]));
    });
  }

  #connected(): ClientHttp2Session {
    if (this.#session === null || this.#session.closed || this.#session.destroyed) {
      this.#session = connect(this.#url, this.#options);
      // Its calls report the error.
      this.#session.on("error", () => {});
    }
    return this.#session;
  }
}
