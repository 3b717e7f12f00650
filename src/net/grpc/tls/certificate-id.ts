/** What a revocation recognises a certificate by: its id, or its name and the time of its issue. */
import { hash, randomBytes, type X509Certificate } from "node:crypto";
import { DAY_MS } from "../../../base/time.ts";

export const CERTIFICATE_ID_PATTERN = /^[0-9a-f]{20}$/;

/** `raftkv cert` lets a certificate's validity begin so much earlier, because other machines' clocks may be behind. */
export const BACKDATING_MS = DAY_MS;

/** A serial number of `raftkv cert`, in hex: "RK", the time of issue in ms since the epoch, and eight random bytes. */
const TIMED_SERIAL_PATTERN = /^524B([0-9A-F]{12})[0-9A-F]{16}$/i;

/**
 * Returns the start of the SHA-256 of the certificate's signed part. The usual fingerprint includes the signature, and
 * the holder of a certificate can turn an ECDSA signature into a second valid one. Serial numbers repeat among CAs.
 */
export function certificateIdOf({ raw }: X509Certificate): string {
  const start = contentOfDerValue(raw, 0).start;
  return hash("sha256", raw.subarray(start, contentOfDerValue(raw, start).end), "hex").slice(0, 20);
}

function contentOfDerValue(der: Buffer, at: number): { readonly start: number; readonly end: number } {
  const first = der.readUInt8(at + 1);
  const lengthBytes = first < 0x80 ? 0 : first & 0x7f;
  const start = at + 2 + lengthBytes;
  return { start, end: start + (lengthBytes === 0 ? first : der.readUIntBE(at + 2, lengthBytes)) };
}

/** Returns a serial number from which `issuedAtMsOf` reads `nowMs`. */
export function timedSerialNumber(nowMs: number): string {
  return `524b${nowMs.toString(16).padStart(12, "0")}${randomBytes(8).toString("hex")}`;
}

/**
 * Returns when a certificate was issued, since the epoch. Only a serial number of `timedSerialNumber` tells that. For
 * other certificates, it is the start of the validity, which errs towards revoking.
 */
export function issuedAtMsOf({ serialNumber, validFrom }: X509Certificate): number {
  const validFromMs = Date.parse(validFrom);
  const inSerialMs = Number.parseInt(TIMED_SERIAL_PATTERN.exec(serialNumber)?.[1] ?? "", 16);
  return Math.abs(inSerialMs - BACKDATING_MS - validFromMs) < 1000 ? inSerialMs : validFromMs;
}
