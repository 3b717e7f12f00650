/** Reads the two things of X.509 (RFC 5280) that `node:crypto` does not show: key usages, and revocation lists. */
import type { X509Certificate } from "node:crypto";

const INTEGER = 0x02;
const SEQUENCE = 0x30;
const TIMES: ReadonlySet<number> = new Set([0x17, 0x18]);
const EXTENSIONS = 0xa3;
const KEY_USAGE = Buffer.of(0x55, 0x1d, 0x0f);
const DIGITAL_SIGNATURE = 0x80;

interface Element {
  readonly tag: number;
  readonly content: Buffer;
}

/** Returns whether a certificate has a key usage, and `digitalSignature` is not part of it. */
export function forbidsSignatures({ raw }: X509Certificate): boolean {
  const [list] = childrenOf(signedFields(elementsOf(raw)[0]).find(({ tag }) => tag === EXTENSIONS));
  const usage = childrenOf(list)
    .map(childrenOf)
    .find(([id]) => id?.content.equals(KEY_USAGE));
  const [bits] = childrenOf(usage?.at(-1));
  return bits !== undefined && ((bits.content[1] ?? 0) & DIGITAL_SIGNATURE) === 0;
}

/** Returns the serial numbers, as `serialKey` writes them, of all lists in a DER or PEM file. Throws if it has anything else. */
export function revokedSerials(file: Buffer): ReadonlySet<string> {
  const blocks = [...file.toString("latin1").matchAll(/-----BEGIN X509 CRL-----([^-]*)-----END/g)];
  const encoded = blocks.length === 0 ? [file] : blocks.map(([, text = ""]) => Buffer.from(text, "base64"));
  if (encoded.some((bytes) => bytes[0] !== SEQUENCE)) throw new Error(NO_LIST);
  return new Set(encoded.flatMap(elementsOf).flatMap(serialsOf));
}

/** Returns one spelling for each serial number in hexadecimal digits. */
export function serialKey(digits: string): string {
  return digits.toUpperCase().replace(/^0+/, "");
}

const NO_LIST = "it is no certificate revocation list";

function serialsOf(list: Element): readonly string[] {
  const fields = signedFields(list);
  // The entries follow the times of this list and of the next one. A certificate has its times one level deeper.
  const lastTime = fields.findLastIndex(({ tag }) => TIMES.has(tag));
  if (lastTime < 0) throw new Error(NO_LIST);
  const entries = fields[lastTime + 1];
  return childrenOf(entries?.tag === SEQUENCE ? entries : undefined).map((entry) => {
    const [serial] = childrenOf(entry);
    if (serial?.tag !== INTEGER) throw new Error(NO_LIST);
    return serialKey(serial.content.toString("hex"));
  });
}

function signedFields(signed: Element | undefined): readonly Element[] {
  return childrenOf(childrenOf(signed)[0]);
}

function childrenOf(element: Element | undefined): readonly Element[] {
  return element === undefined ? [] : elementsOf(element.content);
}

function elementsOf(bytes: Buffer): readonly Element[] {
  const elements: Element[] = [];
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
