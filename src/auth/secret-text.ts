/**
 * Parses password files and cluster secret files. The code that sets a secret and the code that logs in with it must
 * parse the file identically.
 */
import { decodeTextFile } from "../base/text-encoding.ts";

/** Returns the non-empty lines of a password file. The first line is the password. */
export function passwordLines(bytes: Buffer): readonly string[] {
  return decodeTextFile(bytes).match(/[^\r\n]+/g) ?? [];
}

/**
 * Returns the passwords to try when logging in with a password file. The password is normally the file's first line.
 * But release 0.5 ignored the file's encoding, and used the whole file as root's initial password. The other candidates
 * match passwords that were set in those ways. An ordinary one-line file yields one candidate.
 */
export function passwordsToTry(bytes: Buffer): readonly string[] {
  const [password] = passwordLines(bytes);
  if (password === undefined) return [];
  const wholeFile = bytes.toString().replace(/[\r\n]+$/, "");
  const [firstLine = ""] = new TextDecoder().decode(bytes).split(/\r?\n/, 1);
  return [...new Set([password, wholeFile, firstLine])].filter((text) => text !== "");
}

/**
 * Returns the content of a secret file, without a UTF-8 byte order mark or surrounding white space.
 *
 * Even a UTF-16 file is read as UTF-8, as release 0.8 reads it. Decoding it properly would give old and new members
 * different keys, and they would refuse each other during a rolling upgrade.
 */
export function parseClusterSecret(bytes: Buffer): string {
  return bytes.toString().trim();
}
