/** Servers and clients for tests of src/net/grpc. `closeAll` ends what a test has started. */
import type { CallEnd, GrpcCallOptions } from "../../../src/net/grpc/client/client-call.ts";
import { GrpcClient, type GrpcClientOptions } from "../../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import type { GrpcMethodImplementation } from "../../../src/net/grpc/server/server-call.ts";
import { GrpcServer, type GrpcServerOptions } from "../../../src/net/grpc/server/server.ts";
import { createStreamingMethod } from "../../../src/net/grpc/server/streaming-method.ts";
import { listenTcp } from "../../../src/net/grpc/tcp-socket.ts";
import { sendUnaryRequest } from "../../../src/net/grpc/client/unary-call.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { waitFor } from "../../harness/waiting.ts";

const MAX_MESSAGE_BYTES = 4 * 1024 * 1024;

export const ECHO = "/test.Service/Echo";
export const CHAT = "/test.Service/Chat";

const closers: (() => unknown)[] = [];

export function onCleanUp(close: () => unknown): void {
  closers.push(close);
}

export async function closeAll(): Promise<void> {
  for (const close of closers.splice(0).toReversed()) await close();
}

/** Answers with the request. */
const echo: GrpcMethodImplementation = createUnaryMethod((request, call) => {
  call.send(frameMessage(request));
  call.end();
});

/** Answers each message with itself. */
const chat: GrpcMethodImplementation = createStreamingMethod(async (stream) => {
  for await (const message of stream) await stream.send(frameMessage(message));
});

export interface TestServer {
  readonly server: GrpcServer;
  readonly port: number;
}

/** Returns the options of a server with `echo`, `chat` and the given methods. */
export function serverOptions(
  methods: Readonly<Record<string, GrpcMethodImplementation>> = {},
): GrpcServerOptions {
  return {
    methods: new Map(Object.entries({ [ECHO]: echo, [CHAT]: chat, ...methods })),
    http: () => new Response("not gRPC"),
    maxMessageBytes: MAX_MESSAGE_BYTES,
  };
}

/** Starts a server with `echo`, `chat` and the given methods. */
export async function startServer(
  methods: Readonly<Record<string, GrpcMethodImplementation>> = {},
  options: Partial<GrpcServerOptions> = {},
): Promise<TestServer> {
  const server = new GrpcServer({ ...serverOptions(methods), ...options });
  const listener = listenTcp("127.0.0.1", 0, (socket) => server.serve(socket));
  // Also closes the connections.
  onCleanUp(() => listener.stop(true));
  return { server, port: listener.port };
}

export function newClient(port: number, options: Partial<GrpcClientOptions> = {}): GrpcClient {
  const client = new GrpcClient(`127.0.0.1:${port}`, { maxMessageBytes: MAX_MESSAGE_BYTES, ...options });
  onCleanUp(() => client.close());
  return client;
}

export interface Answer extends CallEnd {
  /** null: the call failed. */
  readonly message: string | null;
}

/**
 * Makes a unary call. Resolves also if it fails. On a busy machine a handshake can miss the client's timeout of one second.
 * The call was then never sent, and is repeated.
 */
export async function call(...args: Parameters<typeof callOnce>): Promise<Answer> {
  const first = await callOnce(...args);
  if (!hasHandshakeTimedOut(first)) return first;
  return waitFor("a handshake ends in time", async () => {
    const answer = await callOnce(...args);
    return !hasHandshakeTimedOut(answer) && answer;
  });
}

function hasHandshakeTimedOut({ error, isUnprocessed }: Answer): boolean {
  return isUnprocessed && error?.message.includes("no handshake in time") === true;
}

function callOnce(
  client: GrpcClient,
  path: string,
  request: string | Uint8Array = "",
  options: Partial<GrpcCallOptions> = {},
): Promise<Answer> {
  return new Promise((resolve) => {
    sendUnaryRequest(
      client,
      path,
      frameMessage(Buffer.from(request)),
      { timeoutMs: 20_000, ...options },
      (answer, end) => resolve({ ...end, message: answer?.toString("latin1") ?? null }),
    );
  });
}
