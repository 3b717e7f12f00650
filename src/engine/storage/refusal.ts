/** The errors for files that a server must not use. Nothing has been changed when they are thrown. */
import { RaftKvError } from "../../base/errors.ts";

/** An older copy of a server's file lacks entries that the server has acknowledged, or its last vote. */
export const ADVICE = "Restore a copy that is up to date, or see raftkv replace and raftkv salvage.";

/** Returns the error for a damaged file. `offset` is in bytes; null if the damage is not at one place. */
export function corrupted(path: string, offset: number | null, what: string): RaftKvError {
  const place = offset === null ? path : `${path}: byte ${offset}`;
  return new RaftKvError("corruption", `${place}: ${what}. ${ADVICE}`);
}

/** Returns the error for a complete file that belongs to another server or cluster, or has another format. */
export function unusable(path: string, what: string): RaftKvError {
  return new RaftKvError("failedPrecondition", `${path}: ${what}`);
}

const NEWER = ". A newer raftkv wrote it: use that version or a later one";

/** Returns whether the message of an error is about a file of a newer format. */
export function isAboutNewerFormat(message: string): boolean {
  return message.endsWith(NEWER);
}

export function wrongFormat(found: number, known: number): string {
  return `has format ${found}; this version of raftkv reads format ${known}${found > known ? NEWER : ""}`;
}

export function missing(path: string): RaftKvError {
  return corrupted(path, null, "the file is missing, but the state file names it");
}
