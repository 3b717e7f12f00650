/** Holds a user's auth token. Concurrent calls that need a new token share one login. */
import type { Clock } from "../../base/clock.ts";
import type { CallCredentialsProvider } from "../../net/credentials.ts";
import { hasErrorName, classifyError } from "./classify.ts";

/**
 * A "permission denied" error can mean that the token is missing, so it triggers a login. If that login yields a
 * token or is refused, further denials trigger no login for this long. Each login costs a password hash, and in etcd
 * also a log entry.
 */
const MIN_LOGIN_INTERVAL_MS = 1000;

export interface Account {
  readonly name: string;
  readonly password: string;
}

/** Sends the Authenticate RPC. If it fails, the gRPC status must be in the error's chain of causes. */
export type Authenticate = (account: Account) => Promise<{ readonly token: string }>;

export class LoginManager {
  readonly #loadAccounts: () => Promise<readonly Account[]>;
  readonly #clock: Pick<Clock, "nowMs">;
  #token: string | null = null;
  #isAuthOff = false;
  #pendingLogin: Promise<boolean> | null = null;
  /**
   * Enforces MIN_LOGIN_INTERVAL_MS until `untilMs`. If the last login was refused, a call that is denied permission
   * during that time fails with the login's error, `refusal`.
   */
  #cooldownAfterLastLogin: { readonly untilMs: number; readonly refusal?: unknown } = { untilMs: -Infinity };

  /** `accounts` returns the accounts to try, in order. It is called for each login, because a password may have changed. */
  constructor(accounts: () => Promise<readonly Account[]>, clock: Pick<Clock, "nowMs">) {
    this.#loadAccounts = accounts;
    this.#clock = clock;
  }

  get token(): string | null {
    return this.#token;
  }

  /** The login in flight. */
  get pendingLogin(): Promise<unknown> | null {
    return this.#pendingLogin;
  }

  /**
   * Returns a provider that sends the user's token. If there is no token, it normally sends no credentials: those of
   * `otherwise` may have root's privileges, which the user must not gain. It uses `otherwise` only when authentication
   * is known to be disabled, so that there are no privileges to gain.
   */
  credentialsProvider(otherwise: CallCredentialsProvider): CallCredentialsProvider {
    return (address) => {
      if (this.#token !== null) return [["token", this.#token]];
      return this.#isAuthOff ? otherwise(address) : [];
    };
  }

  /**
   * Logs in. Resolves to true if the login succeeds or authentication is disabled, and to false if there is no account
   * to try. Errors of `authenticate` propagate.
   */
  logIn(authenticate: Authenticate): Promise<boolean> {
    return (this.#pendingLogin ??= this.#logInWithFirstValidAccount(authenticate).finally(
      () => (this.#pendingLogin = null),
    ));
  }

  /**
   * Logs in again if a new token may fix `refusal`, the error of a call that carried `sentToken`. Resolves to true if
   * the call should be sent again. If the login fails, rejects with the error of `authenticate`.
   */
  async renew(refusal: Error, sentToken: string | null, authenticate: Authenticate): Promise<boolean> {
    if (this.#token !== null && this.#token !== sentToken) return true;
    if (classifyError(refusal)?.remedy === "login") {
      // etcd refuses a login that comes with an invalid token.
      this.#token = null;
      return this.logIn(authenticate);
    }
    // The server accepted the token but denied the permission. A new token would have the same permissions.
    if (this.#token !== null && hasErrorName(refusal, "denied")) return false;
    return this.#logInAfterDenial(authenticate);
  }

  /**
   * Logs in after a "permission denied" error, because the cause may be a missing token. A missing token is reported as
   * "permission denied" if the call uses RaftKV's own API or comes with a client certificate.
   */
  async #logInAfterDenial(authenticate: Authenticate): Promise<boolean> {
    if (this.#pendingLogin === null && this.#clock.nowMs() < this.#cooldownAfterLastLogin.untilMs) {
      if (this.#cooldownAfterLastLogin.refusal !== undefined) throw this.#cooldownAfterLastLogin.refusal;
      if (this.#token !== null) return false;
    }
    try {
      const hasAccount = await this.logIn(authenticate);
      this.#cooldownAfterLastLogin = { untilMs: this.#clock.nowMs() + MIN_LOGIN_INTERVAL_MS };
      return hasAccount;
    } catch (refusal) {
      if (isPermanentError(refusal))
        this.#cooldownAfterLastLogin = { untilMs: this.#clock.nowMs() + MIN_LOGIN_INTERVAL_MS, refusal };
      throw refusal;
    }
  }

  async #logInWithFirstValidAccount(authenticate: Authenticate): Promise<boolean> {
    const accounts = await this.#loadAccounts();
    for (const [at, account] of accounts.entries()) {
      try {
        this.#token = await authenticate(account).then(({ token }) => token, nullIfAuthOff);
        this.#isAuthOff = this.#token === null;
        return true;
      } catch (error) {
        if (at === accounts.length - 1 || !isPermanentError(error)) throw error;
      }
    }
    return false;
  }
}

function nullIfAuthOff(error: unknown): null {
  if (classifyError(error)?.code === "failedPrecondition") return null;
  throw error;
}

function isPermanentError(error: unknown): boolean {
  return classifyError(error)?.remedy === null;
}
