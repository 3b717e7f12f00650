/**
 * Converts keys and values between UTF-8 bytes and JavaScript strings without loss.
 *
 * A JavaScript string may contain a lone surrogate, which valid UTF-8 cannot express and ordinary encoders replace
 * silently. Here it is encoded in three bytes, as if it were an ordinary character ("generalised UTF-8", WTF-8). All other
 * invalid UTF-8 is refused.
 */

import { isUtf8 } from "node:buffer";

const strictUtf8Decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function encodeWtf8(text: string): Buffer {
  if (text.isWellFormed()) return Buffer.from(text, "utf8");
  const bytes: number[] = [];
  for (const character of text) {
    const point = character.codePointAt(0) ?? 0;
    if (isSurrogate(point))
      bytes.push(0xe0 | (point >> 12), 0x80 | ((point >> 6) & 0x3f), 0x80 | (point & 0x3f));
    else bytes.push(...Buffer.from(character, "utf8"));
  }
  return Buffer.from(bytes);
}

/** Returns whether the bytes are valid WTF-8: UTF-8 that may contain lone surrogates. */
export function isWtf8(bytes: Uint8Array): boolean {
  if (isUtf8(bytes)) return true;
  // Validate without decoding, because decoding 1 MB with a lone surrogate takes 490 ms. This check runs before
  // authorization, so any client could use that delay to stall the server.
  const copy = new Uint8Array(bytes);
  for (let at = 0; at < bytes.length; at += 1) {
    const surrogate = bytes[at] === 0xed ? surrogateAt(bytes, at) : null;
    if (surrogate === null) continue;
    if (surrogate < 0xdc00 && (surrogateAt(bytes, at + 3) ?? 0) >= 0xdc00) return false;
    // Change the lead byte in the copy so that the surrogate becomes an ordinary character, which `isUtf8` accepts.
    copy[at] = 0xec;
  }
  return isUtf8(copy);
}

/**
 * Decodes the bytes from `start` to `end`, or returns null if they are not valid WTF-8. The string is a copy, so the
 * buffer may be reused.
 */
export function decodeWtf8At(bytes: Buffer, start: number, end: number): string | null {
  // `toString` is twice as fast as the strict decoder, but turns invalid bytes into U+FFFD. The strict decoder is
  // therefore used only if the result contains U+FFFD.
  const text = bytes.toString("utf8", start, end);
  return text.includes("\ufffd") ? decodeWtf8(bytes.subarray(start, end)) : text;
}

/** Decodes WTF-8, or returns null if the bytes are invalid. The string is a copy, so the buffer may be reused. */
export function decodeWtf8(bytes: Uint8Array): string | null {
  try {
    return strictUtf8Decoder.decode(bytes);
  } catch {
    return decodeWithSurrogates(bytes);
  }
}

/** Splits the bytes at lone surrogates and decodes the parts strictly. */
function decodeWithSurrogates(bytes: Uint8Array): string | null {
  let text = "";
  let start = 0;
  try {
    for (let at = 0; at < bytes.length;) {
      const surrogate = surrogateAt(bytes, at);
      if (surrogate === null) {
        at += 1;
        continue;
      }
      text += strictUtf8Decoder.decode(bytes.subarray(start, at)) + String.fromCharCode(surrogate);
      at += 3;
      start = at;
    }
    text += strictUtf8Decoder.decode(bytes.subarray(start));
  } catch {
    return null;
  }
  // Refuse a pair of surrogates that were encoded separately: otherwise one string would have two encodings.
  return encodeWtf8(text).equals(bytes) ? text : null;
}

/** Returns the surrogate that is encoded at `at`, or null. */
function surrogateAt(bytes: Uint8Array, at: number): number | null {
  const [first, second, third] = [bytes[at], bytes[at + 1], bytes[at + 2]];
  if (first !== 0xed || second === undefined || third === undefined) return null;
  if (second < 0xa0 || second > 0xbf || third < 0x80 || third > 0xbf) return null;
  return 0xd000 | ((second & 0x3f) << 6) | (third & 0x3f);
}

function isSurrogate(point: number): boolean {
  return point >= 0xd800 && point <= 0xdfff;
}
