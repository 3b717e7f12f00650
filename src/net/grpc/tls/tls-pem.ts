/** Reads PEM files, also in UTF-16 or with byte order marks. */
import { readFileSync } from "node:fs";
import { decodeTextFile } from "../../../base/text-encoding.ts";

/** Returns the text without byte order marks, of which joined files have several. The TLS library skips a block that follows one. */
export function pemText(bytes: Uint8Array): string {
  return decodeTextFile(bytes).replaceAll("\uFEFF", "");
}

export function readPem(path: string): string {
  return pemText(readFileSync(path));
}
