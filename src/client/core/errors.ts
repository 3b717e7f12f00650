/**
 * The error codes of the client, which docs/clients.md explains. A failed write has changed nothing, unless its code is
 * "unknownOutcome".
 */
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
  /**
   * For the code "compacted" from a watch, this is the compaction revision. For "invalidValue" from a read, it is the
   * revision of the invalid value.
   */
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
