/** How the keys under a prefix correspond to the files of a directory, for `raftkv apply` and `raftkv export`. */
import type { ByteString } from "../../base/byte-string.ts";
import { keyToText } from "../../client/commands/key-text.ts";

/** Ends a prefix with a slash, so that /app does not select /apple. */
export function asDirectoryPrefix(prefix: ByteString): ByteString {
  return prefix.endsWith("/") ? prefix : `${prefix}/`;
}

/** Returns whether the file, or a directory above it, has a name that begins with a dot. */
export function isHiddenPath(path: ByteString): boolean {
  return path.startsWith(".") || path.includes("/.");
}

/** Returns a path as the file system takes it. A string would change the bytes that are not UTF-8. */
export function pathToBuffer(path: ByteString): Buffer {
  return Buffer.from(path, "latin1");
}

/** Formats a path or a key for a message. */
export function pathToText(path: ByteString): string {
  return keyToText(pathToBuffer(path));
}
