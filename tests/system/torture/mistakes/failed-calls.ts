/** Explains each failed call by its error, and by a fault that permits this error at that member and time. */

/** The numbers are the statuses of gRPC. */
const ERRORS = {
  "no connection": /ConnectionRefused|ECONNREFUSED|ECONNRESET|ConnectionClosed/,
  timeout: /TimeoutError|"code":4\b/,
  unavailable: /"code":(?:14\b|"UNAVAILABLE")/,
  "no space": /database space exceeded/,
  "data loss": /"code":15\b/,
} as const;

export type ErrorKind = keyof typeof ERRORS;

interface Period {
  readonly fromMs: number;
  readonly toMs: number;
}

export interface FailedCall extends Period {
  readonly member: number;
  readonly path: string;
  readonly error: string;
}

export interface FaultWindow extends Period {
  readonly reason: string;
  readonly members: readonly number[];
  readonly permits: readonly ErrorKind[];
}

export function kindOf(error: string): ErrorKind | null {
  return (Object.keys(ERRORS) as ErrorKind[]).find((kind) => ERRORS[kind].test(error)) ?? null;
}

/** Returns the kind of the error and its reason; null: nothing permits it. */
export function explanationOf(call: FailedCall, windows: readonly FaultWindow[]): string | null {
  const kind = kindOf(call.error);
  if (kind === null) return null;
  const window = windows.find(
    ({ members, permits, fromMs, toMs }) =>
      members.includes(call.member) && permits.includes(kind) && call.fromMs <= toMs && fromMs <= call.toMs,
  );
  return window === undefined ? null : `${kind} ${window.reason}`;
}
