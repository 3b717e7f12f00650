/**
 * Parses password files and cluster secret files. The code that sets a secret and the code that logs in with it must
 * parse the file identically.
 */
import { decodeTextFile } from "../base/text-encoding.ts";

/** Returns the lines that are not empty. The first is the password. */
export function passwordLines(bytes: Buffer): readonly string[] {
  return decodeTextFile(bytes).match(/[^\r\n]+/g) ?? [];
}

/**
 * Returns the passwords to try for a password file. The first is the normal one. The others are what release 0.5 may
 * have set from the same file: it ignored the file's encoding, and used the whole file as root's initial password. For
 * an ordinary file they are all equal.
 */
export function candidatePasswords(bytes: Buffer): readonly string[] {
  const [password] = passwordLines(bytes);
  if (password === undefined) return [];
  const wholeFile = bytes.toString().replace(/[\r\n]+$/, "");
  const [firstLine = ""] = new TextDecoder().decode(bytes).split(/\r?\n/, 1);
  return [...new Set([password, wholeFile, firstLine])].filter((text) => text !== "");
}

/**
 * Returns the whole file, without a UTF-8 byte order mark and surrounding white space. UTF-16 is not decoded: during a rolling upgrade,
 * members of two releases must derive the same key from one file, or they refuse each other.
 */
export function parseClusterSecret(bytes: Buffer): string {
  return bytes.toString().trim();
}
