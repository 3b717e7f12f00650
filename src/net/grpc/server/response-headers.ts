/** The headers and trailers of a gRPC response. */
import type { CacheableHeaders } from "../http2/hpack/header-encoder.ts";
import { HeaderField } from "../http2/hpack/header-table.ts";
import { encodeStatusMessage, REASON_TRAILER, type GrpcError } from "../status.ts";

export const RESPONSE_HEADERS: CacheableHeaders = [
  new HeaderField(":status", "200"),
  new HeaderField("content-type", "application/grpc"),
];
export const OK_TRAILERS: CacheableHeaders = [new HeaderField("grpc-status", "0")];
export const ACCEPT_ENCODING = new HeaderField("grpc-accept-encoding", "identity,gzip");

export function errorTrailers({ status, message, trailers, reason }: GrpcError): readonly HeaderField[] {
  return [
    new HeaderField("grpc-status", String(status)),
    ...(message === "" ? [] : [new HeaderField("grpc-message", encodeStatusMessage(message))]),
    ...(reason === "" ? [] : [new HeaderField(REASON_TRAILER, reason)]),
    ...trailers,
  ];
}
