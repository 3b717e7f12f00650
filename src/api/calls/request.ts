/** Decodes requests. The result is cached in the call, so that permission checks, rate limits and the handler share it. */
import { DEFAULT_REQUEST_LIMITS, type RequestLimits } from "../../net/requests/request-limits.ts";
import type { MethodDeclaration } from "../../net/declaration.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { AccessedKeys } from "../../net/requests/request-format.ts";
import { RaftKvError, describeError } from "../../base/errors.ts";
import { type RpcWithGrpcFraming, type ServiceName, services } from "../../net/wire/definition.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { requestDecoder } from "../../net/wire/etcd-codec.ts";
import { decodeWithinLimits } from "../../net/requests/request-cursor.ts";

export type Decoder<Request> = (call: Pick<ServerCall, "record">, bytes: Buffer) => Request;

/** Returns the request and response codecs of a raft.proto method, or undefined for any other method. */
export function nativeMethodCodec({
  isNative,
  service,
  name,
}: MethodDeclaration): RpcWithGrpcFraming | undefined {
  return isNative ? services[service as ServiceName][name] : undefined;
}

/**
 * Returns a method's request decoder. The decoder caches the request in the call's `record`, and may throw GrpcError or
 * RaftKvError.
 */
export function cachingRequestDecoder<Request>(
  rpc: MethodDeclaration<Request>,
  limits: RequestLimits = DEFAULT_REQUEST_LIMITS,
): Decoder<Request> {
  const decode = rpc.format.decode ?? schemaDecoder(rpc);
  return ({ record }, bytes) => (record.decodedRequest ??= decode(bytes, limits)) as Request;
}

/**
 * Returns the keys that a request accesses, or null if it accesses none. Also returns null for a malformed request,
 * which the handler rejects later.
 */
export function keysOfRequest(
  rpc: MethodDeclaration,
  decode: Decoder<unknown>,
  call: Pick<ServerCall, "record">,
  bytes: Buffer,
): AccessedKeys | null {
  try {
    return rpc.format.keys?.(decode(call, bytes)) ?? null;
  } catch (error) {
    if (error instanceof RaftKvError || error instanceof GrpcError) return null;
    throw error;
  }
}

export function schemaDecoder(rpc: MethodDeclaration): (bytes: Buffer) => unknown {
  // The gRPC health service has no generated schema, so its handlers decode the raw bytes.
  if (rpc.service === "Health") return (bytes) => bytes;
  const schema = nativeMethodCodec(rpc);
  if (schema === undefined) {
    const decode = requestDecoder(rpc.service, rpc.name);
    return (bytes) => decodeWithinLimits(bytes, decode);
  }
  return (bytes) => {
    try {
      return schema.requestDeserialize(bytes);
    } catch (error) {
      throw new GrpcError(STATUS.internal, `the request cannot be decoded: ${describeError(error)}`);
    }
  };
}
