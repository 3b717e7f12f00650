import type { ByteString } from "../../../base/byte-string.ts";
import { escapeUnprintableBytes, displayText } from "../format.ts";

/** Returns a name as one line. It is escaped if a character is invisible or could reverse the text direction. */
export function formatName(bytes: ByteString): string {
  const text = displayText(bytes);
  return /[\p{C}\p{Zl}\p{Zp}]/u.test(text) ? escapeUnprintableBytes(bytes) : text;
}
