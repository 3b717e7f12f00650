/** With every code but "unknownOutcome", a write that fails has changed nothing. docs/clients.md explains each. */
export type KvErrorCode =
  | "unknownOutcome"
  | "unavailable"
  | "aborted"
  | "closed"
  | "invalidArgument"
  | "invalidValue"
  | "unauthenticated"
  | "permissionDenied"
  | "compacted"
  | "clusterChanged"
  | "leaseExpired"
  | "lockLost"
  | "conflict"
  | "noSpace"
  | "overloaded"
  | "dataLoss"
  | "unsupported"
  | "failedPrecondition";

/** The class of all errors of the client. Programs should check `code`, not the message. */
export class KvError extends Error {
  override readonly name = "KvError";
  readonly code: KvErrorCode;
  /** The compaction revision if a watch fails with "compacted", or the value's revision if a read fails with "invalidValue". */
  readonly revision: number | undefined;
  /** The key whose value made a read fail with "invalidValue". */
  readonly key: string | undefined;

  constructor(
    code: KvErrorCode,
    message: string,
    options: { readonly cause?: unknown; readonly revision?: number; readonly key?: string } = {},
  ) {
    super(message, options);
    this.code = code;
    this.revision = options.revision;
    this.key = options.key;
  }
}

export function hasCode(error: unknown, ...codes: readonly KvErrorCode[]): error is KvError {
  return error instanceof KvError && codes.includes(error.code);
}

export function invalidArgument(message: string): KvError {
  return new KvError("invalidArgument", message);
}
