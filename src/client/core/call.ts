/**
 * The retry loop of a call. After a failed attempt, it logs in again or switches to another member if that may help,
 * and resends the request.
 */
import type { Authenticate, LoginManager } from "./login.ts";
import { isPermissionDenied, hasErrorName, type ErrorClassification } from "./classify.ts";

const MAX_LOGINS_PER_CALL = 3;

interface FailedAttempt {
  /** The error to throw to the caller. The gRPC status is in its chain of causes. */
  readonly error: Error;
  readonly remedy: ErrorClassification["remedy"];
}

/** The transport-specific steps of one call. Each method may end the call by throwing. */
export interface CallHooks<Response, Failure extends FailedAttempt = FailedAttempt> {
  readonly loginManager: LoginManager | null;
  readonly authenticate: Authenticate;
  /** Returns a promise to await before the next attempt, or null if there is nothing to wait for. */
  waitBeforeAttempt?(): Promise<void> | null;
  send(): Promise<{ readonly response: Response } | Failure>;
  /**
   * Waits for a login, but only until this call's deadline. The login is not cancelled at the deadline, because other
   * calls may be waiting for it.
   */
  awaitLoginUntilDeadline?(login: Promise<boolean>): Promise<boolean | undefined>;
  /**
   * Prepares to retry after a failure that may be fixed by waiting or by switching to another member. If this hook is
   * omitted, a call is retried only after a new login.
   */
  prepareRetry?(failure: Failure): void;
}

export async function callWithRetries<Response, Failure extends FailedAttempt>(
  steps: CallHooks<Response, Failure>,
): Promise<Response> {
  const { loginManager } = steps;
  for (let logins = 0; ;) {
    const preparing = steps.waitBeforeAttempt?.() ?? null;
    if (preparing !== null) await preparing;
    const token = loginManager?.token ?? null;
    const outcome = await steps.send();
    if ("response" in outcome) return outcome.response;
    const { error, remedy } = outcome;
    const mayLogIn =
      remedy === "login" ? logins < MAX_LOGINS_PER_CALL : logins === 0 && isPermissionDenied(error);
    if (mayLogIn) {
      logins += 1;
      const renewal = loginManager?.renew(error, token, steps.authenticate);
      const isRenewed =
        renewal !== undefined && (await (steps.awaitLoginUntilDeadline?.(renewal) ?? renewal)) !== false;
      // Retry the error "oldToken" even if no new login took place. etcd returns it when a user or role changes during
      // a call, even to a client that authenticates by certificate and so has no token to renew.
      if (!isRenewed && !hasErrorName(error, "oldToken")) throw error;
    } else if (remedy === null || remedy === "login" || steps.prepareRetry === undefined) throw error;
    else steps.prepareRetry(outcome);
  }
}
