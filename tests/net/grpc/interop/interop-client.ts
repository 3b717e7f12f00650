/** One interface for our client and the one of grpc-js, so that both can run the same cases. */
import { Client, credentials, Metadata as JsMetadata, status, type StatusObject } from "@grpc/grpc-js";
import { requireDefined } from "../../../../src/base/assert.ts";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import type { GrpcClient } from "../../../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import type { Metadata, MetadataValue } from "../../../../src/net/grpc/metadata.ts";
import { METHODS, type InteropMethod, type Message } from "./interop-messages.ts";

export interface InteropOptions {
  readonly timeoutMs?: number;
  readonly metadata?: Metadata;
}

export interface InteropEnd {
  readonly status: number;
  readonly message: string;
  readonly trailer: (name: string) => MetadataValue | undefined;
}

export interface InteropCall {
  readonly send: (request: Message) => void;
  readonly finish: () => void;
  readonly cancel: () => void;
  /** Resolves with null after the last response, also if the call has failed. */
  readonly next: () => Promise<Message | null>;
  readonly header: (name: string) => MetadataValue | undefined;
  /** Resolves when the call is over. */
  readonly end: () => Promise<InteropEnd>;
}

/** Begins a call of a method, "TestService.EmptyCall". */
export type OpenInteropCall = (method: string, options?: InteropOptions) => InteropCall;

const DEFAULT_TIMEOUT_MS = 20_000;

function methodOf(name: string): InteropMethod {
  return requireDefined(METHODS.get(name), `no method ${name}`);
}

function find(metadata: Metadata, name: string): MetadataValue | undefined {
  return metadata.find(([key]) => key === name)?.[1];
}

export function callsOf(client: GrpcClient): OpenInteropCall {
  return (name, { timeoutMs = DEFAULT_TIMEOUT_MS, metadata = [] } = {}) => {
    const method = methodOf(name);
    const stream = new ClientStream(client, method.path, { timeoutMs, metadata });
    const messages = stream[Symbol.asyncIterator]();
    const next = async (): Promise<Message | null> => {
      const { value, done } = await messages.next().catch(() => ({ done: true, value: undefined }));
      return done === true || value === undefined ? null : method.decodeResponse(value);
    };
    return {
      send: (request) => stream.call.send(frameMessage(method.encodeRequest(request))),
      finish: () => stream.call.halfClose(),
      cancel: () => stream.call.cancel(),
      next,
      header: (key) => find(stream.call.responseMetadata, key),
      end: async () => {
        while ((await next()) !== null);
        const { error } = requireDefined(stream.outcome, "the call is not over");
        return {
          status: error?.status ?? 0,
          message: error?.message ?? "",
          trailer: (key) => find(stream.call.trailers, key),
        };
      },
    };
  };
}

export function grpcJsCalls(port: number): { readonly open: OpenInteropCall; readonly close: () => void } {
  const client = new Client(`127.0.0.1:${port}`, credentials.createInsecure());
  const open: OpenInteropCall = (name, { timeoutMs = DEFAULT_TIMEOUT_MS, metadata = [] } = {}) => {
    const method = methodOf(name);
    const sent = new JsMetadata();
    for (const [key, value] of metadata)
      sent.add(key, typeof value === "string" ? value : Buffer.from(value));
    const options = { deadline: Date.now() + timeoutMs };
    const call = client.makeBidiStreamRequest(
      method.path,
      method.encodeRequest,
      method.decodeResponse,
      sent,
      options,
    );
    let received = new JsMetadata();
    call.on("metadata", (headers) => (received = headers));
    call.on("error", () => {});
    const ended = new Promise<StatusObject>((resolve) => call.on("status", resolve));
    const messages: AsyncIterator<Message> = call[Symbol.asyncIterator]();
    const next = async (): Promise<Message | null> => {
      const { value, done } = await messages.next().catch(() => ({ done: true, value: undefined }));
      return done === true ? null : (value ?? null);
    };
    return {
      send: (request) => void call.write(request),
      finish: () => call.end(),
      cancel: () => call.cancel(),
      next,
      header: (key) => received.get(key)[0],
      end: async () => {
        while ((await next()) !== null);
        const { code, details, metadata: trailers } = await ended;
        return {
          status: code,
          message: code === status.OK ? "" : details,
          trailer: (key) => trailers.get(key)[0],
        };
      },
    };
  };
  return { open, close: () => client.close() };
}
