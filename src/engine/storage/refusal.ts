/** The errors with which a server refuses to use its files. They are thrown before any file is modified. */
import { RaftKvError, type ErrorCode } from "../../base/errors.ts";

/**
 * The advice of corruption errors. It asks for an up-to-date copy of the member's files, because an
 * older copy may lack acknowledged entries or the latest vote.
 */
export const RESTORE_COPY_ADVICE = "Restore a copy that is up to date, or a backup.";

export const LOST_LOG_TAIL_ADVICE =
  "Put an intact copy of the file back, or start the other members. Otherwise restore a backup, or accept the loss: " +
  "start once with --force-new-cluster";

/** An error that carries the path of the file at fault. */
export class FileError extends RaftKvError {
  readonly path: string;

  constructor(code: ErrorCode, path: string, problem: string, advice: string | null = null) {
    super(code, problem, { advice });
    this.path = path;
  }
}

/** Returns the file that an error is about, or null. */
export function filePathFromError(error: RaftKvError): string | null {
  return error instanceof FileError ? error.path : null;
}

/** Returns the error for a damaged file. `offset` is in bytes; null if the damage is not at one place. */
export function corruptFileError(path: string, offset: number | null, what: string): RaftKvError {
  const place = offset === null ? path : `${path}: byte ${offset}`;
  return new FileError("corruption", path, `${place}: ${what}`, RESTORE_COPY_ADVICE);
}

/** Returns the error for an undamaged file that belongs to another server or cluster, or has another format. */
export function unusableFileError(path: string, what: string, advice: string | null = null): RaftKvError {
  return new FileError("failedPrecondition", path, `${path}: ${what}`, advice);
}

/** A member of an existing cluster has no files. server/lifecycle/next-step.ts has the advice for the operator. */
export class NoDataFilesError extends RaftKvError {
  constructor(message: string) {
    super("failedPrecondition", message);
  }
}

/**
 * This member is no longer part of the cluster, because another member was started with --force-new-cluster.
 * server/lifecycle/next-step.ts has the advice for the operator.
 */
export class LeftOutOfForcedClusterError extends RaftKvError {
  constructor(message: string) {
    super("failedPrecondition", message);
  }
}

/**
 * The error for a file written by a later release. Test for it with `instanceof`, because other errors share its code,
 * "failedPrecondition".
 */
export class NewerFormatError extends RaftKvError {
  constructor(message: string) {
    super("failedPrecondition", message);
  }
}

/** Returns the error for a file that has format `found`, when this release reads format `known`. */
export function wrongFormatError(path: string, found: number, known: number): RaftKvError {
  const what = describeFormatMismatch(found, known);
  return found > known ? new NewerFormatError(`${path}: ${what}`) : unusableFileError(path, what);
}

export function describeFormatMismatch(found: number, known: number): string {
  const advice = found > known ? ". A newer raftkv wrote it: use that version or a later one" : "";
  return `has format ${found}; this version of raftkv reads format ${known}${advice}`;
}

export function missingFileError(path: string): RaftKvError {
  return corruptFileError(path, null, "the file is missing, but the state file names it");
}
