/** Turns the headers of a JSON request into gRPC metadata, as etcd's gateway does. */
import type { HttpRequest } from "../../net/grpc/http1/http1.ts";
import { HeaderField } from "../../net/grpc/http2/hpack/header-table.ts";
import { PROTOCOL_HEADERS, type Metadata } from "../../net/grpc/metadata.ts";

const METADATA_PREFIX = "grpc-metadata-";

/** The metadata that names the host that the client has dialled. */
export const FORWARDED_HOST_HEADER = "x-forwarded-host";

/** Passes on `Authorization`, the host, and each `Grpc-Metadata-NAME` as NAME. Skips what gRPC metadata cannot hold. */
export function metadataOfJsonRequest({
  header,
  headerNames,
}: Pick<HttpRequest, "header" | "headerNames">): Metadata {
  const metadata: [string, string | null][] = [
    ["authorization", header("authorization")],
    [FORWARDED_HOST_HEADER, header(FORWARDED_HOST_HEADER) ?? header("host")],
  ];
  for (const name of headerNames()) {
    const key = name.slice(METADATA_PREFIX.length);
    if (name.startsWith(METADATA_PREFIX) && isApplicationMetadata(key)) metadata.push([key, header(name)]);
  }
  return metadata.flatMap(([name, value]) =>
    value !== null && /^[ -~]*$/.test(value) ? [[name, value] as const] : [],
  );
}

function isApplicationMetadata(name: string): boolean {
  return /^[\w.-]+$/.test(name) && !PROTOCOL_HEADERS.has(name) && new HeaderField(name, "").isAllowedInHttp2;
}
