/** Reads PEM files, also in UTF-16 or with byte order marks. */
import { readFileSync } from "node:fs";
import { decodeTextFile } from "../../../base/text-encoding.ts";

/**
 * Decodes a PEM file, and removes all byte order marks (BOMs). The TLS library skips any PEM block that has a BOM in
 * front of it, and concatenated files can contain several BOMs.
 */
export function pemText(bytes: Uint8Array): string {
  return decodeTextFile(bytes).replaceAll("\uFEFF", "");
}

export function readPem(path: string): string {
  return pemText(readFileSync(path));
}
