/** Header fields and the tables by which HPACK refers to them (RFC 7541 §2.3). */

/** Fields of HTTP/1 connections, which HTTP/2 forbids (RFC 9113 §8.2.2). */
const HEADERS_FORBIDDEN_IN_HTTP2: ReadonlySet<string> = new Set([
  "connection",
  "keep-alive",
  "proxy-connection",
  "transfer-encoding",
  "upgrade",
]);

const VALID_NAME = /^:?[!#$%&'*+\-.^_`|~0-9a-z]+$/;
const INVALID_HEADER_VALUE_PATTERN = /[\0\r\n]|[^\0-\xff]/;

/** One header field. Each character of its strings stands for one byte. */
export class HeaderField {
  readonly name: string;
  readonly value: string;
  /** Whether this is a pseudo-header field, such as ":path". */
  readonly isPseudo: boolean;
  /** Whether the field is valid in HTTP/2. The result is stored, so that a field in the HPACK table is validated only once. */
  readonly isAllowedInHttp2: boolean;
  readonly hasValidName: boolean;

  /** `known` is an already validated field with the same name. If it is given, the name is not validated again. */
  constructor(name: string, value: string, known: HeaderField | null = null) {
    this.name = name;
    this.value = value;
    this.isPseudo = known?.isPseudo ?? name.startsWith(":");
    this.hasValidName =
      known?.hasValidName ?? (VALID_NAME.test(name) && !HEADERS_FORBIDDEN_IN_HTTP2.has(name));
    this.isAllowedInHttp2 =
      this.hasValidName &&
      !INVALID_HEADER_VALUE_PATTERN.test(value) &&
      (name !== "te" || value === "trailers");
  }

  /** The field's size for table and header limits (RFC 7541 §4.1). */
  get hpackSizeBytes(): number {
    return this.name.length + this.value.length + 32;
  }
}

/** HPACK's static table (RFC 7541 appendix A). The first entry has index 1. */
const STATIC_TABLE: readonly HeaderField[] = `
:authority
:method GET
:method POST
:path /
:path /index.html
:scheme http
:scheme https
:status 200
:status 204
:status 206
:status 304
:status 400
:status 404
:status 500
accept-charset
accept-encoding gzip, deflate
accept-language
accept-ranges
accept
access-control-allow-origin
age
allow
authorization
cache-control
content-disposition
content-encoding
content-language
content-length
content-location
content-range
content-type
cookie
date
etag
expect
expires
from
host
if-match
if-modified-since
if-none-match
if-range
if-unmodified-since
last-modified
link
location
max-forwards
proxy-authenticate
proxy-authorization
range
referer
refresh
retry-after
server
set-cookie
strict-transport-security
transfer-encoding
user-agent
vary
via
www-authenticate`
  .trim()
  .split("\n")
  .map((line) => {
    const [name = "", ...value] = line.split(" ");
    return new HeaderField(name, value.join(" "));
  });

/** The initial size of the HPACK dynamic table. RaftKV never advertises another size. */
export const DEFAULT_TABLE_BYTES = 4096;

/** HPACK's index space: the static table, followed by the dynamic table with its newest field first. */
export class HeaderTable {
  /** The dynamic table. New fields are appended, so this array is in the reverse order of HPACK's indexes. */
  readonly #dynamicFields: HeaderField[] = [];
  #dynamicBytes = 0;
  #maxBytes = DEFAULT_TABLE_BYTES;

  get maxBytes(): number {
    return this.#maxBytes;
  }

  /** Returns null for an index that the table does not have. */
  at(index: number): HeaderField | null {
    const field =
      index <= STATIC_TABLE.length
        ? STATIC_TABLE[index - 1]
        : this.#dynamicFields[this.#dynamicFields.length - (index - STATIC_TABLE.length)];
    return field ?? null;
  }

  /**
   * Returns the index of a field with the same name and value, with `isSame` set. If there is none, returns the index
   * of a field with the same name, or 0 if there is none either.
   */
  find({ name, value }: HeaderField): { readonly index: number; readonly isSame: boolean } {
    let sameName = 0;
    for (let index = 1; index <= STATIC_TABLE.length + this.#dynamicFields.length; index++) {
      const field = this.at(index);
      if (field?.name !== name) continue;
      if (field.value === value) return { index, isSame: true };
      if (sameName === 0) sameName = index;
    }
    return { index: sameName, isSame: false };
  }

  /**
   * Adds a field, and evicts the oldest fields to make room. A field that exceeds the table's size limit empties the
   * table (RFC 7541 §4.4).
   */
  add(field: HeaderField): void {
    this.#dynamicFields.push(field);
    this.#dynamicBytes += field.hpackSizeBytes;
    this.#evict();
  }

  resize(maxBytes: number): void {
    this.#maxBytes = maxBytes;
    this.#evict();
  }

  #evict(): void {
    while (this.#dynamicBytes > this.#maxBytes)
      this.#dynamicBytes -= this.#dynamicFields.shift()?.hpackSizeBytes ?? 0;
  }
}
