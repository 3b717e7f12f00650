/** The four outcomes of reading a member's file. Only "damaged" proves that the bytes on the disk are wrong (rule P4). */
import { RaftKvError } from "../../base/errors.ts";
import { ReplacedDirectoryError } from "./fs/pinned-file-system.ts";

export type FileReadOutcome<T> = { readonly kind: "intact"; readonly value: T } | ReadFault;

export interface ReadFault {
  readonly kind:
    /** The bytes were read, and fail their check. */
    | "damaged"
    /**
     * The operating system returned an error. The file may be replaced from a verified copy, but must never be treated
     * as empty.
     */
    | "unreadable"
    /** The file is valid, but is from another cluster or member, or has another format. Such a file is never modified. */
    | "foreign";
  readonly error: RaftKvError;
}

/** Runs `read`, which must read and verify a file, and classifies the outcome. Rejects only for a bug. */
export function tryRead<T>(read: () => Promise<T>): Promise<FileReadOutcome<T>> {
  return read().then((value) => ({ kind: "intact", value }), classifyReadError);
}

/** Classifies a read error. Rethrows anything but a RaftKvError, because that is a bug. */
export function classifyReadError(error: unknown): ReadFault {
  if (!(error instanceof RaftKvError)) throw error;
  if (error.code === "corruption") return { kind: "damaged", error };
  const isForeign = error.code === "failedPrecondition" || error instanceof ReplacedDirectoryError;
  return { kind: isForeign ? "foreign" : "unreadable", error };
}

/**
 * Returns whether an error means that the file is damaged or unreadable, so that a running member must rewrite it.
 * Running out of file descriptors does not count.
 */
export function isDamagedOrUnreadable(error: unknown): error is RaftKvError {
  return (
    error instanceof RaftKvError && error.code !== "diskFull" && classifyReadError(error).kind !== "foreign"
  );
}

/** Returns null if the error means that a file is damaged or unreadable. Rethrows any other error. */
export function nullIfUnreadable(error: unknown): null {
  if (isDamagedOrUnreadable(error)) return null;
  throw error;
}

/** Runs `read`, and resolves to false if the file is damaged or unreadable. Rejects for any other error. */
export async function canReadIntact(read: () => Promise<unknown>): Promise<boolean> {
  const outcome = await tryRead(read);
  if (outcome.kind !== "intact" && !isDamagedOrUnreadable(outcome.error)) throw outcome.error;
  return outcome.kind === "intact";
}
