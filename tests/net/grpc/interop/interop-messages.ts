import { join } from "node:path";
import protobuf from "protobufjs";

/** Any message of interop.proto. Fields that were not sent have their default values. */
export interface Message {
  readonly response_size?: number;
  readonly payload?: { readonly body: Uint8Array } | null;
  readonly response_status?: { readonly code: number; readonly message: string } | null;
  readonly response_parameters?: readonly { readonly size: number }[];
  readonly aggregated_payload_size?: number;
}

/** A method of interop.proto and its encoding. */
export interface InteropMethod {
  readonly name: string;
  readonly path: string;
  readonly encodeRequest: (message: Message) => Buffer;
  readonly decodeRequest: (bytes: Uint8Array) => Message;
  readonly encodeResponse: (message: Message) => Buffer;
  readonly decodeResponse: (bytes: Uint8Array) => Message;
}

const root = new protobuf.Root().loadSync(join(import.meta.dir, "interop.proto"), { keepCase: true });

/** By name, "TestService.EmptyCall". */
export const METHODS: ReadonlyMap<string, InteropMethod> = new Map(
  ["TestService", "UnimplementedService"].flatMap((service) => {
    const { methods } = root.lookupService(`grpc.testing.${service}`);
    return Object.values(methods).map(({ name, requestType, responseType }) => {
      const request = root.lookupType(`grpc.testing.${requestType}`);
      const response = root.lookupType(`grpc.testing.${responseType}`);
      const method: InteropMethod = {
        name,
        path: `/grpc.testing.${service}/${name}`,
        encodeRequest: encoder(request),
        decodeRequest: decoder(request),
        encodeResponse: encoder(response),
        decodeResponse: decoder(response),
      };
      return [`${service}.${name}`, method] as const;
    });
  }),
);

function encoder(type: protobuf.Type): (message: Message) => Buffer {
  return (message) => Buffer.from(type.encode(type.fromObject(message)).finish());
}

function decoder(type: protobuf.Type): (bytes: Uint8Array) => Message {
  return (bytes) => type.toObject(type.decode(bytes), { defaults: true });
}
