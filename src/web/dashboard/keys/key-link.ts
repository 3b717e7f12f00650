/** Keeps the key search and the open key in the page's URL, such as #keys?prefix=/app/&key=/app/config. */
import type { ByteString } from "../../../base/byte-string.ts";
import { toUtf8ByteString } from "../format.ts";

export interface KeysViewUrlState {
  readonly search: ByteString;
  readonly match: "prefix" | "containing";
  /** The key that is open in the editor; null if none is. */
  readonly key: ByteString | null;
}

/**
 * Returns the URL fragment for a link. Each byte is escaped separately, because keys need not be UTF-8. Trailing
 * punctuation is escaped too, because chat programs cut it off links.
 */
export function keysViewStateToUrlHash({ search, match, key }: KeysViewUrlState): string {
  const fields = [
    ...(search === "" && match === "prefix" ? [] : [`${match}=${percentEncode(search)}`]),
    ...(key === null ? [] : [`key=${percentEncode(key)}`]),
  ];
  return fields.length === 0 ? "#keys" : `#keys?${fields.join("&")}`;
}

export function keysViewStateFromUrlHash(hash: string): KeysViewUrlState {
  const field = (name: string): ByteString | null => {
    const text = new RegExp(`[?&]${name}=([^&]*)`).exec(hash)?.[1];
    return text === undefined ? null : percentDecode(text);
  };
  const containing = field("containing");
  return {
    search: containing ?? field("prefix") ?? "",
    match: containing === null ? "prefix" : "containing",
    key: field("key") || null,
  };
}

function percentEncode(bytes: ByteString): string {
  return bytes.replaceAll(
    /[^\w/.:-]|[.:]$/g,
    (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`,
  );
}

function percentDecode(text: string): ByteString {
  return toUtf8ByteString(text).replaceAll(/%([\da-f]{2})/gi, (_, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
}
