/** grpc.testing.TestService, served by our server and by the one of grpc-js. */
import { Metadata as JsMetadata, Server, ServerCredentials, type ServerDuplexStream } from "@grpc/grpc-js";
import { requireDefined } from "../../../../src/base/assert.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import type { Metadata } from "../../../../src/net/grpc/metadata.ts";
import type { GrpcMethodImplementation } from "../../../../src/net/grpc/server/server-call.ts";
import { GrpcError } from "../../../../src/net/grpc/status.ts";
import { createStreamingMethod } from "../../../../src/net/grpc/server/streaming-method.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { METHODS, type InteropMethod, type Message } from "./interop-messages.ts";

/** Metadata that a call asks to get back, before the first message and after the last. */
export const INITIAL_KEY = "x-grpc-test-echo-initial";
export const TRAILING_KEY = "x-grpc-test-echo-trailing-bin";

type Respond = (response: Message) => Promise<void>;

/** Handlers by method. What they throw as GrpcError is the status of the call. */
const HANDLERS: Readonly<
  Record<string, (requests: AsyncIterable<Message>, respond: Respond) => Promise<void>>
> = {
  UnaryCall: async (requests, respond) => {
    for await (const request of requests) {
      failAsAsked(request);
      await respond({ payload: { body: new Uint8Array(request.response_size ?? 0) } });
    }
  },
  StreamingOutputCall: respondAsAsked,
  FullDuplexCall: respondAsAsked,
  StreamingInputCall: async (requests, respond) => {
    let size = 0;
    for await (const { payload } of requests) size += payload?.body.length ?? 0;
    await respond({ aggregated_payload_size: size });
  },
  HalfDuplexCall: async (requests, respond) => {
    const received: Message[] = [];
    for await (const request of requests) received.push(request);
    await respondAsAsked(received, respond);
  },
};

async function respondAsAsked(
  requests: AsyncIterable<Message> | readonly Message[],
  respond: Respond,
): Promise<void> {
  for await (const request of requests) {
    failAsAsked(request);
    for (const { size } of request.response_parameters ?? [])
      await respond({ payload: { body: new Uint8Array(size) } });
  }
}

function failAsAsked({ response_status: status }: Message): void {
  if (status !== undefined && status !== null && status.code !== 0)
    throw new GrpcError(status.code, status.message);
}

async function* decoded(messages: AsyncIterable<Uint8Array>, method: InteropMethod): AsyncGenerator<Message> {
  for await (const message of messages) yield method.decodeRequest(message);
}

/** The methods for a GrpcServer. */
export const interopMethods: ReadonlyMap<string, GrpcMethodImplementation> = new Map([
  [
    "/grpc.testing.TestService/EmptyCall",
    createUnaryMethod((_, call) => {
      call.send(frameMessage(new Uint8Array(0)));
      call.end();
    }),
  ],
  ...Object.entries(HANDLERS).map(([name, handle]) => {
    const method = methodOf(name);
    const served = createStreamingMethod(async (stream) => {
      const { call } = stream;
      const { metadata } = call;
      const only = (key: string): Metadata => metadata.filter(([name]) => name === key);
      if (only(INITIAL_KEY).length > 0) call.sendHeaders(only(INITIAL_KEY));
      await handle(decoded(stream, method), (response) =>
        stream.send(frameMessage(method.encodeResponse(response))),
      );
      call.end(only(TRAILING_KEY));
    });
    return [method.path, served] as const;
  }),
]);

/** Starts a server of grpc-js with the same service. */
export async function startGrpcJsServer(): Promise<{ readonly port: number; readonly close: () => void }> {
  const server = new Server();
  const names = ["EmptyCall", ...Object.keys(HANDLERS)];
  server.addService(
    // Unary calls are streams of one message, so all methods can be served in the same way.
    Object.fromEntries(
      names.map((name) => {
        const { path, encodeResponse, decodeRequest } = methodOf(name);
        const codec = {
          requestSerialize: encodeResponse,
          requestDeserialize: decodeRequest,
          responseSerialize: encodeResponse,
          responseDeserialize: decodeRequest,
        };
        return [name, { path, requestStream: true, responseStream: true, ...codec }];
      }),
    ),
    Object.fromEntries(names.map((name) => [name, (call: JsCall) => void serveGrpcJs(name, call)])),
  );
  const port = await new Promise<number>((resolve, reject) => {
    server.bindAsync("127.0.0.1:0", ServerCredentials.createInsecure(), (error, bound) =>
      error === null ? resolve(bound) : reject(error),
    );
  });
  return { port, close: () => server.forceShutdown() };
}

type JsCall = ServerDuplexStream<Message, Message>;

async function serveGrpcJs(name: string, call: JsCall): Promise<void> {
  const [initial, trailing] = [new JsMetadata(), new JsMetadata()];
  for (const value of call.metadata.get(INITIAL_KEY)) initial.add(INITIAL_KEY, value);
  for (const value of call.metadata.get(TRAILING_KEY)) trailing.add(TRAILING_KEY, value);
  call.sendMetadata(initial);
  const respond = async (response: Message): Promise<void> => void call.write(response);
  // By default, the end of the iteration destroys the call in both directions.
  const requests = call.iterator({ destroyOnReturn: false });
  try {
    if (name === "EmptyCall") await respond({});
    else await HANDLERS[name]?.(requests, respond);
    call.end(trailing);
  } catch (error) {
    if (error instanceof GrpcError)
      call.emit("error", { code: error.status, details: error.message, metadata: trailing });
  }
}

function methodOf(name: string): InteropMethod {
  return requireDefined(METHODS.get(`TestService.${name}`), `no method ${name}`);
}
