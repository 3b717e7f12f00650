import { ERROR_CODE, StreamError } from "./frame.ts";
import type { HeaderField } from "./hpack/header-table.ts";

/** The parsed headers of an HTTP/2 request. */
export interface RequestHead {
  readonly method: string;
  readonly path: string;
  /** All fields, pseudo-header fields first. */
  readonly fields: readonly HeaderField[];
}

/** Parses a request's pseudo-headers. Throws StreamError if the request is malformed (RFC 9113 §8.3.1). */
export function parseRequestHead(fields: readonly HeaderField[]): RequestHead {
  let method: string | null = null;
  let scheme: string | null = null;
  let path: string | null = null;
  let authority: string | null = null;
  let previous: HeaderField | null = null;
  for (const field of fields) {
    if (field.isPseudo) {
      if (previous?.isPseudo === false) throw malformedRequestError("a pseudo-header field after others");
      if (field.name === ":method") method = valueOrThrowIfDuplicate(field, method);
      else if (field.name === ":scheme") scheme = valueOrThrowIfDuplicate(field, scheme);
      else if (field.name === ":path") path = valueOrThrowIfDuplicate(field, path);
      else if (field.name === ":authority") authority = valueOrThrowIfDuplicate(field, authority);
      else throw malformedRequestError(`${field.name} in a request`);
    }
    previous = field;
  }
  if (method === null || scheme === null || path === null || path === "")
    throw malformedRequestError("a request without method, scheme or path");
  return { method, path, fields };
}

/** Returns the field's value. Throws if the field is a duplicate, which is the case when `earlier` is not null. */
function valueOrThrowIfDuplicate({ name, value }: HeaderField, earlier: string | null): string {
  if (earlier !== null) throw malformedRequestError(`${name} occurs twice`);
  return value;
}

/** Throws StreamError if a request's trailers are malformed. */
export function checkTrailers(fields: readonly HeaderField[], isLast: boolean): void {
  if (!isLast) throw malformedRequestError("trailers that do not end the stream");
  if (fields.some(({ isPseudo }) => isPseudo))
    throw malformedRequestError("a pseudo-header field among trailers");
}

/** Returns the value of the first field with the name. */
export function headerValue(fields: readonly HeaderField[], name: string): string | null {
  for (const field of fields) if (field.name === name) return field.value;
  return null;
}

function malformedRequestError(what: string): StreamError {
  return new StreamError(ERROR_CODE.protocol, what);
}
