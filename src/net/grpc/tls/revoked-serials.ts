/**
 * Reads certificate revocation lists (RFC 5280). The ASN.1 library parses only the issuer: for 20,000 entries, its tree of objects
 * takes 60 MB and stops the member's heartbeats for longer than an election timeout.
 */
import { pemText } from "./tls-pem.ts";
import { asn1, normalizeIssuerName } from "./x509-fields.ts";

const INTEGER_TAG = 0x02;
const SEQUENCE_TAG = 0x30;
const TIME_TAGS: ReadonlySet<number> = new Set([0x17, 0x18]);

/** One revocation list. */
export interface RevokedSerials {
  /** The issuer, normalized by `normalizeIssuerName`. */
  readonly issuer: string;
  /** The revoked serial numbers, normalized by `normalizeSerialNumber`. */
  readonly serials: ReadonlySet<string>;
}

interface DerElement {
  readonly tag: number;
  readonly encoded: Buffer;
  readonly content: Buffer;
}

/** Parses all certificate revocation lists in a DER or PEM file. Throws if the file is not a valid CRL file. */
export function parseRevocationLists(file: Buffer): readonly RevokedSerials[] {
  const blocks = [...pemText(file).matchAll(/-----BEGIN X509 CRL-----([^-]*)-----END/g)];
  const encoded = blocks.length === 0 ? [file] : blocks.map(([, text = ""]) => Buffer.from(text, "base64"));
  try {
    if (encoded.some((der) => der.length === 0)) throw new Error("it is empty");
    return encoded.flatMap((der) => Array.from(elementsOf(der), parseList));
  } catch (cause) {
    throw new Error("it is no certificate revocation list, or it is damaged", { cause });
  }
}

/** Normalizes a hexadecimal serial number for comparison: upper case, without leading zeros. */
export function normalizeSerialNumber(digits: string): string {
  return digits.toUpperCase().replace(/^0+/, "");
}

function parseList(list: DerElement): RevokedSerials {
  const fields = [...elementsOf(firstChildOf(list, SEQUENCE_TAG))];
  const [, issuer] = fields.filter(({ tag }) => tag === SEQUENCE_TAG);
  // The entries follow the list's last time. A certificate has no time at this level.
  const lastTime = fields.findLastIndex(({ tag }) => TIME_TAGS.has(tag));
  if (issuer === undefined || lastTime < 0) throw new Error("it lacks an issuer or a time");
  const entries = fields[lastTime + 1];
  const serials = new Set<string>();
  for (const entry of entries?.tag === SEQUENCE_TAG ? elementsOf(entries.content) : [])
    serials.add(normalizeSerialNumber(firstChildOf(entry, INTEGER_TAG).toString("hex")));
  return { issuer: normalizeIssuerName(asn1().AsnConvert.parse(issuer.encoded, asn1().Name)), serials };
}

function firstChildOf({ content }: DerElement, tag: number): Buffer {
  const [child] = elementsOf(content);
  if (child?.tag !== tag) throw new Error("it has an unexpected field");
  return child.content;
}

function* elementsOf(der: Buffer): Generator<DerElement> {
  for (let at = 0; at < der.length;) {
    const firstLengthByte = der.readUInt8(at + 1);
    const furtherBytes = Math.max(0, firstLengthByte - 0x80);
    const start = at + 2 + furtherBytes;
    const end = start + (furtherBytes === 0 ? firstLengthByte : der.readUIntBE(at + 2, furtherBytes));
    if (end > der.length) throw new Error("it is truncated");
    yield { tag: der.readUInt8(at), encoded: der.subarray(at, end), content: der.subarray(start, end) };
    at = end;
  }
}
