/**
 * Why an operation failed. Most codes are also in the replies to clients, as `Code` of raft.proto. With "notLeader",
 * "overloaded", "unavailable", "noCluster" and "diskFull" nothing was done, so a retry is safe.
 */
export type ErrorCode =
  /** The arguments are invalid, whatever the state of the system. */
  | "invalidArgument"
  /** This server is not the leader. */
  | "notLeader"
  /** A queue is full. */
  | "overloaded"
  /** The operation may have taken effect, or may still do so. */
  | "unknownOutcome"
  /** No server, or no leader, could be reached in time. */
  | "unavailable"
  /** No cluster has been created. */
  | "noCluster"
  /** The caller has no right to the operation. */
  | "permissionDenied"
  /** The operation is not allowed in the current state of the system or its files. */
  | "failedPrecondition"
  /** The content of a file is not what was written. */
  | "corruption"
  /** There is no free disk space. */
  | "diskFull"
  /** The operating system refused an operation on a file, port or process. */
  | "io"
  /** A bug, or an error of the environment that the program does not expect. */
  | "internal";

/**
 * A failure with an external cause, such as bad input, the disk or the network. Code that detects a bug throws
 * AssertionError instead. The error code "internal" is for reporting an unexpected error after it was caught. Normal
 * outcomes, such as a denied vote, are return values.
 *
 * `message` is one line for the user, and says what to do if that is known.
 */
export class RaftKvError extends Error {
  override readonly name = "RaftKvError";

  readonly code: ErrorCode;
  /** The message without the advice, for a caller that repairs the fault itself or has better advice. */
  readonly problem: string;
  /** What the user should do, or null. The message ends with it. */
  readonly advice: string | null;

  constructor(
    code: ErrorCode,
    problem: string,
    options?: { readonly cause?: unknown; readonly advice?: string | null },
  ) {
    const advice = options?.advice ?? null;
    super(joinSentences(problem, advice), options);
    this.code = code;
    this.problem = problem;
    this.advice = advice;
  }
}

/** Returns `first`, followed by `second` as a sentence of its own. */
export function joinSentences(first: string, second: string | null): string {
  if (second === null) return first;
  return first.endsWith(".") ? `${first} ${second}` : `${first}. ${second}`;
}

export function isCorruptionError(error: unknown): error is RaftKvError {
  return error instanceof RaftKvError && error.code === "corruption";
}

export function isDiskFull(error: unknown): error is RaftKvError {
  return error instanceof RaftKvError && error.code === "diskFull";
}

/** A `catch` handler that turns a RaftKvError into null. Any other error is a bug, and is rethrown. */
export function nullIfRaftKvError(error: unknown): null {
  if (error instanceof RaftKvError) return null;
  throw error;
}

/** A `catch` handler that returns a RaftKvError as a value. Any other error is a bug, and is rethrown. */
export function raftKvErrorOrRethrow(error: unknown): RaftKvError {
  if (error instanceof RaftKvError) return error;
  throw error;
}

export function stoppingError(): RaftKvError {
  return new RaftKvError("unavailable", "the server is stopping");
}

/** Returns the first line of a thrown value's message. */
export function describeError(error: unknown): string {
  return (error instanceof Error ? error.message : String(error)).split("\n", 1)[0] ?? "";
}

/** Returns the code of a system error, such as "ENOENT", or "" if there is none. */
export function errnoOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : "";
}

const UNSUPPORTED_SYSCALL_ERRNOS: ReadonlySet<unknown> = /* @__PURE__ */ new Set([
  "EPERM",
  "EINVAL",
  "ENOSYS",
  "ENOTSUP",
  "EOPNOTSUPP",
]);

/** Returns whether the error means that the file system does not support the system call. */
export function isUnsupportedSyscallError(error: unknown): boolean {
  return UNSUPPORTED_SYSCALL_ERRNOS.has(errnoOf(error));
}
