/**
 * Converts between gRPC metadata and HTTP/2 headers. Values are ASCII text. If a name ends with "-bin", its value is
 * binary and is sent as base64.
 */
import { assert } from "../../base/assert.ts";
import { HeaderField } from "./http2/hpack/header-table.ts";

export type MetadataValue = string | Uint8Array;

/** The metadata of a gRPC call. Names are in lower case, and may repeat. */
export type Metadata = readonly (readonly [name: string, value: MetadataValue])[];

/** Headers that belong to the protocol, not to the caller. */
export const PROTOCOL_HEADERS: ReadonlySet<string> = new Set([
  "te",
  "content-type",
  "grpc-timeout",
  "grpc-encoding",
  "grpc-accept-encoding",
  "grpc-status",
  "grpc-message",
]);

export const NO_METADATA: Metadata = [];
const NO_HEADER_FIELDS: readonly HeaderField[] = [];

/** Converts metadata to header fields. Throws AssertionError for a reserved name, or an invalid name or value. */
export function metadataFields(metadata: Metadata): readonly HeaderField[] {
  if (metadata.length === 0) return NO_HEADER_FIELDS;
  return metadata.map(([name, value]) => {
    const text = typeof value === "string" ? value : Buffer.from(value).toString("base64");
    const field = new HeaderField(name, text);
    assert(
      field.isAllowedInHttp2 && !field.isPseudo && !PROTOCOL_HEADERS.has(name),
      `invalid metadata "${name}"`,
    );
    return field;
  });
}

/** Extracts the application metadata from header fields. A binary field may hold several comma-separated values. */
export function metadataOf(fields: readonly HeaderField[]): Metadata {
  return fields
    .filter(({ name, isPseudo }) => !isPseudo && !PROTOCOL_HEADERS.has(name))
    .flatMap(({ name, value }): Metadata =>
      name.endsWith("-bin")
        ? value.split(",").map((part) => [name, Buffer.from(part, "base64")] as const)
        : [[name, value]],
    );
}
