/**
 * Gives the TypeScript client a connection in virtual time. grpc-js stalls there, so this channel offers the few calls
 * that client/core/endpoint.ts makes on it, on top of our own gRPC client.
 */
import { EventEmitter } from "node:events";
import { MAX_ROUND_TRIP_MS } from "../../../../net/grpc/client/round-trips.ts";
import * as grpc from "@grpc/grpc-js";
import type { Channel } from "../../../../client/core/channel.ts";
import type { ClientCall } from "../../../../net/grpc/client/client-call.ts";
import { openPlaintextSocket } from "../../../../net/grpc/client/client-socket.ts";
import { GrpcClient } from "../../../../net/grpc/client/client.ts";
import { frameMessage } from "../../../../net/grpc/message.ts";
import { REASON_TRAILER, STATUS } from "../../../../net/grpc/status.ts";
import type { ByteStream } from "../../../../net/grpc/tcp-socket.ts";

interface CallListener {
  onReceiveMessage(message: Buffer): void;
  onReceiveStatus(status: grpc.StatusObject): void;
}

type OnServed = (path: string, sentAtMs: number, metadata: grpc.Metadata) => void;

export class SdkChannel implements Channel {
  readonly client: grpc.Client;
  readonly tlsError = null;
  receivedBytes = 0;
  roundTripMs = 0;
  readonly #connection: GrpcClient;
  readonly #onServed: OnServed;
  #socket: ByteStream | null = null;
  #mayReconnect = true;

  /** `onServed` is called when a call has succeeded, before the client learns of that. */
  constructor(address: string, onServed: OnServed) {
    this.#onServed = onServed;
    this.#connection = new GrpcClient(address, {
      maxMessageBytes: Infinity,
      open: () => this.#open(address),
    });
    const channel = {
      createCall: (path: string, deadlineMs: number) => this.#createUnaryCall(path, deadlineMs - Date.now()),
      getConnectivityState: () =>
        grpc.connectivityState[this.#socket?.destroyed === false ? "READY" : "SHUTDOWN"],
    };
    const client = { getChannel: () => channel, makeBidiStreamRequest: this.#openStream.bind(this) };
    this.client = client as unknown as grpc.Client;
  }

  forbidReconnect(): void {
    this.#mayReconnect = false;
  }

  close(): void {
    this.#connection.close();
    this.#socket?.destroy();
  }

  #open(address: string): ByteStream {
    // Nothing listens on port 1, so a forbidden connection is refused.
    const socket = openPlaintextSocket(this.#mayReconnect ? address : address.replace(/\d+$/, "1"));
    if (this.#mayReconnect) this.#socket = socket;
    const beganAtMs = performance.now();
    socket.on(
      "handshake",
      () => (this.roundTripMs = Math.min(MAX_ROUND_TRIP_MS, performance.now() - beganAtMs)),
    );
    return socket.on("data", (bytes: Buffer) => (this.receivedBytes += bytes.length));
  }

  #start(path: string, timeoutMs: number, metadata: grpc.Metadata, listener: CallListener): ClientCall {
    const sentAtMs = performance.now();
    const headers = Object.entries(metadata.getMap()).map(([name, value]) => [name, String(value)] as const);
    return this.#connection.call(
      path,
      { timeoutMs, metadata: headers },
      {
        onMessage: (message) => listener.onReceiveMessage(Buffer.from(message)),
        onDrained: () => {},
        onCallEnded: ({ error }) => {
          const trailers = new grpc.Metadata();
          if (error === null) this.#onServed(path, sentAtMs, metadata);
          else if (error.reason !== "") trailers.set(REASON_TRAILER, error.reason);
          const status = {
            code: error?.status ?? STATUS.ok,
            details: error?.message ?? "",
            metadata: trailers,
          };
          queueMicrotask(() => listener.onReceiveStatus(status));
        },
      },
    );
  }

  #createUnaryCall(path: string, timeoutMs: number): object {
    let call: ClientCall | null = null;
    return {
      start: (metadata: grpc.Metadata, listener: CallListener) =>
        (call = this.#start(path, timeoutMs, metadata, listener)),
      startRead: () => {},
      sendMessageWithContext: (_: unknown, message: Buffer) => call?.send(frameMessage(message), true),
      halfClose: () => {},
      cancelWithStatus: () => call?.cancel(),
    };
  }

  #openStream<Request>(
    path: string,
    encode: (request: Request) => Buffer,
    decode: (response: Buffer) => unknown,
    metadata: grpc.Metadata,
  ): object {
    const stream = new EventEmitter();
    const call = this.#start(path, Infinity, metadata, {
      onReceiveMessage: (message) => void stream.emit("data", decode(message)),
      onReceiveStatus(status) {
        if (status.code !== STATUS.ok) stream.emit("error", Object.assign(new Error(status.details), status));
        stream.emit("status", status);
        stream.emit("end");
      },
    });
    return Object.assign(stream, {
      write: (request: Request) => call.send(frameMessage(encode(request))),
      cancel: () => call.cancel(),
    });
  }
}
