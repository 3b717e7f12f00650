/** Reads PEM files, also in UTF-16 or with byte order marks. */
import { readFileSync } from "node:fs";
import { decodeTextFile } from "../../../base/text-encoding.ts";

/**
 * Decodes a PEM file, and removes all byte order marks. Concatenated files can have several, and the TLS library would
 * skip each PEM block that follows one.
 */
export function pemText(bytes: Uint8Array): string {
  return decodeTextFile(bytes).replaceAll("\uFEFF", "");
}

export function readPem(path: string): string {
  return pemText(readFileSync(path));
}
