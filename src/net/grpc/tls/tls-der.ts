/** Reads the parts of X.509 (RFC 5280) that `node:crypto` does not show: extensions, and revocation lists. */
import type { X509Certificate } from "node:crypto";
import { pemText } from "./tls-pem.ts";

const INTEGER_TAG = 0x02;
const SEQUENCE_TAG = 0x30;
const TIME_TAGS: ReadonlySet<number> = new Set([0x17, 0x18]);
const EXTENSIONS_TAG = 0xa3;
const DIGITAL_SIGNATURE_BIT = 0x80;
const COMMON_NAME_OID = "550403";

/** Object identifiers in hexadecimal DER. */
export const EXTENSION_OID = {
  keyUsage: "551d0f",
  alternativeNames: "551d11",
  basicConstraints: "551d13",
  nameConstraints: "551d1e",
  policies: "551d20",
  extendedKeyUsage: "551d25",
} as const;

export interface DerElement {
  readonly tag: number;
  readonly content: Buffer;
}

interface Extension {
  readonly isCritical: boolean;
  readonly value: DerElement | undefined;
}

export interface CertificateFields {
  /** The content of the signature's AlgorithmIdentifier, in hexadecimal digits. */
  readonly signatureAlgorithm: string;
  /** The issuer's name, normalized for comparison with `RevokedSerials.issuer`. */
  readonly issuer: string;
  /** The SubjectPublicKeyInfo. */
  readonly publicKey: DerElement | undefined;
  readonly extensions: ReadonlyMap<string, Extension>;
}

/** One revocation list. */
export interface RevokedSerials {
  /**
   * The common name of the CRL's issuer. Other attributes are ignored, because tools differ in how they copy them from
   * the CA into the CRL. An issuer without a common name is identified by all values of its distinguished name.
   */
  readonly issuer: string;
  /** The revoked serial numbers, normalized by `normalizeSerialNumber`. */
  readonly serials: ReadonlySet<string>;
}

/** Parses the fields that `X509Certificate` does not expose. Throws if the certificate is malformed. */
export function parseCertificateFields({ raw }: X509Certificate): CertificateFields {
  const fields = parseToBeSignedFields(parseDerElements(raw)[0]);
  const [algorithm, issuer, , , publicKey] = fields.filter(({ tag }) => tag === SEQUENCE_TAG);
  const [list] = parseDerChildren(fields.find(({ tag }) => tag === EXTENSIONS_TAG));
  const extensions = new Map<string, Extension>();
  for (const [id, ...rest] of parseDerChildren(list).map(parseDerChildren)) {
    const name = id?.content.toString("hex") ?? "";
    if (extensions.has(name)) throw new Error("it has an extension twice");
    extensions.set(name, {
      isCritical: rest.length > 1 && rest[0]?.content[0] !== 0,
      // Parse lazily, because private extensions need not be valid DER.
      get value(): DerElement | undefined {
        return parseDerChildren(rest.at(-1))[0];
      },
    });
  }
  return {
    signatureAlgorithm: algorithm?.content.toString("hex") ?? "",
    issuer: normalizeIssuerName(issuer),
    publicKey,
    extensions,
  };
}

/** Returns whether a certificate has a key usage extension that does not include `digitalSignature`. */
export function lacksDigitalSignatureUsage(certificate: X509Certificate): boolean {
  const bits = parseCertificateFields(certificate).extensions.get(EXTENSION_OID.keyUsage)?.value;
  return bits !== undefined && ((bits.content[1] ?? 0) & DIGITAL_SIGNATURE_BIT) === 0;
}

/** Parses all certificate revocation lists in a DER or PEM file. Throws if the file is not a valid CRL file. */
export function parseRevocationLists(file: Buffer): readonly RevokedSerials[] {
  const blocks = [...pemText(file).matchAll(/-----BEGIN X509 CRL-----([^-]*)-----END/g)];
  const encoded = blocks.length === 0 ? [file] : blocks.map(([, text = ""]) => Buffer.from(text, "base64"));
  if (encoded.some((bytes) => bytes[0] !== SEQUENCE_TAG)) throw new Error(NOT_A_CRL_MESSAGE);
  return encoded.flatMap(parseDerElements).map((list) => {
    const [, issuer] = parseToBeSignedFields(list).filter(({ tag }) => tag === SEQUENCE_TAG);
    return { serials: new Set(revokedSerialNumbersIn(list)), issuer: normalizeIssuerName(issuer) };
  });
}

/** Normalizes a hexadecimal serial number for comparison: upper case, without leading zeros. */
export function normalizeSerialNumber(digits: string): string {
  return digits.toUpperCase().replace(/^0+/, "");
}

const NOT_A_CRL_MESSAGE = "it is no certificate revocation list";

function revokedSerialNumbersIn(list: DerElement): readonly string[] {
  const fields = parseToBeSignedFields(list);
  // The revoked entries follow the CRL's last timestamp. If no top-level field is a timestamp, the file is not a CRL;
  // it may be a certificate.
  const lastTime = fields.findLastIndex(({ tag }) => TIME_TAGS.has(tag));
  if (lastTime < 0) throw new Error(NOT_A_CRL_MESSAGE);
  const entries = fields[lastTime + 1];
  return parseDerChildren(entries?.tag === SEQUENCE_TAG ? entries : undefined).map((entry) => {
    const [serial] = parseDerChildren(entry);
    if (serial?.tag !== INTEGER_TAG) throw new Error(NOT_A_CRL_MESSAGE);
    return normalizeSerialNumber(serial.content.toString("hex"));
  });
}

function normalizeIssuerName(name: DerElement | undefined): string {
  const attributes = parseDerChildren(name).flatMap(parseDerChildren).map(parseDerChildren);
  const common = attributes.filter(([id]) => id?.content.toString("hex") === COMMON_NAME_OID);
  const values = (common.length > 0 ? common : attributes).map(([, value]) =>
    String(value?.content).toLowerCase(),
  );
  return values.toSorted().join("\n");
}

function parseToBeSignedFields(signed: DerElement | undefined): readonly DerElement[] {
  return parseDerChildren(parseDerChildren(signed)[0]);
}

export function parseDerChildren(element: DerElement | undefined): readonly DerElement[] {
  return element === undefined ? [] : parseDerElements(element.content);
}

function parseDerElements(bytes: Buffer): readonly DerElement[] {
  const elements: DerElement[] = [];
  for (let at = 0; at < bytes.length;) {
    const [tag = 0, first = 0] = [bytes[at], bytes[at + 1]];
    const lengthBytes = first < 0x80 ? 0 : first - 0x80;
    const start = at + 2 + lengthBytes;
    const isReadable = lengthBytes <= 4 && start <= bytes.length;
    at = isReadable ? start + (lengthBytes === 0 ? first : bytes.readUIntBE(at + 2, lengthBytes)) : Infinity;
    if (at > bytes.length) throw new Error("it is truncated or damaged");
    elements.push({ tag, content: bytes.subarray(start, at) });
  }
  return elements;
}
