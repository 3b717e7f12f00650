/**
 * Encodes keys and values in JSON so that any program can read them without loss. UTF-8 text becomes a string. Other
 * bytes become an object, such as {"base64":"/w=="}.
 */
import { decodeUtf8OrNull, type ByteString } from "./byte-string.ts";
import { encodeWtf8 } from "./text.ts";

export type TextOrBase64 = string | { readonly base64: string };

export function bytesToJson(bytes: ByteString): TextOrBase64 {
  const text = decodeUtf8OrNull(bytes);
  // Text with a lone surrogate is sent as base64, because other JSON parsers would replace it with U+FFFD.
  if (text !== null && text.isWellFormed()) return text;
  return { base64: Buffer.from(bytes, "latin1").toString("base64") };
}

/** Returns null for anything that is not of type TextOrBase64. */
export function bytesFromJson(value: unknown): ByteString | null {
  if (typeof value === "string") return encodeWtf8(value).toString("latin1");
  const { base64, ...others } = Object(value) as Readonly<Record<string, unknown>>;
  return typeof base64 === "string" && Object.keys(others).length === 0 ? bytesFromBase64(base64) : null;
}

/** Decodes base64. Returns null unless the text is canonical. */
export function bytesFromBase64(text: string): ByteString | null {
  const bytes = Buffer.from(text, "base64");
  return bytes.toString("base64") === text ? bytes.toString("latin1") : null;
}

/** Returns null if the text is not JSON. */
export function parseJsonOrNull(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}
