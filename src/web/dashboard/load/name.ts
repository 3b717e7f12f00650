import type { ByteString } from "../../../base/byte-string.ts";
import { escapeUnprintableBytes, displayText } from "../format.ts";

/**
 * Formats a key or user name for display on one line. Uses escapes if any character is invisible or could reverse the
 * text direction.
 */
export function formatKeyOrUserName(bytes: ByteString): string {
  const text = displayText(bytes);
  return /[\p{C}\p{Zl}\p{Zp}]/u.test(text) ? escapeUnprintableBytes(bytes) : text;
}
