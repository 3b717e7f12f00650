/** The token of a user. All calls that share it also share each login. */
import type { Clock } from "../base/clock.ts";
import type { Credentials } from "../net/credentials.ts";
import { isNamed, meaningIn } from "./meaning.ts";

/** A login costs a member a hash of the password, and etcd an entry of its log. */
const PAUSE_MS = 1000;

export interface Account {
  readonly name: string;
  readonly password: string;
}

/** Makes the call Authenticate. It rejects with an error that has the status among its causes. */
export type Authenticate = (account: Account) => Promise<{ readonly token: string }>;

export class Login {
  readonly #accounts: () => Promise<readonly Account[]>;
  readonly #clock: Pick<Clock, "nowMs">;
  #token: string | null = null;
  #isAuthOff = false;
  #pending: Promise<boolean> | null = null;
  /** Follows a login that a denial has caused. */
  #pause: { readonly untilMs: number; readonly refusal?: unknown } = { untilMs: -Infinity };

  /** `accounts` is called for each login, because a password may have changed. They are tried in turn. */
  constructor(accounts: () => Promise<readonly Account[]>, clock: Pick<Clock, "nowMs">) {
    this.#accounts = accounts;
    this.#clock = clock;
  }

  get token(): string | null {
    return this.#token;
  }

  /** The login in flight. */
  get pending(): Promise<unknown> | null {
    return this.#pending;
  }

  /** Returns the credentials of the user. `otherwise`, which may be those of root, count only while the cluster has no authentication. */
  credentials(otherwise: Credentials): Credentials {
    return (address) => {
      if (this.#token !== null) return [["token", this.#token]];
      return this.#isAuthOff ? otherwise(address) : [];
    };
  }

  /** Resolves also if the cluster has no authentication; to false if there is no account. Rejects as `authenticate`. */
  logIn(authenticate: Authenticate): Promise<boolean> {
    return (this.#pending ??= this.#tryAccounts(authenticate).finally(() => (this.#pending = null)));
  }

  /** Logs in if that may help a call that was refused with `sentToken`. Resolves to whether to send it again. Rejects as `authenticate`. */
  async renew(refusal: Error, sentToken: string | null, authenticate: Authenticate): Promise<boolean> {
    if (this.#token !== null && this.#token !== sentToken) return true;
    if (meaningIn(refusal)?.remedy === "login") {
      // etcd refuses a login that comes with an invalid token.
      this.#token = null;
      return this.logIn(authenticate);
    }
    // The token was accepted, and a new one has no more rights.
    if (this.#token !== null && isNamed(refusal, "denied")) return false;
    return this.#logInAfterDenial(authenticate);
  }

  /** A call without a token is denied, and not asked for a user, if it is native or comes with a certificate. */
  async #logInAfterDenial(authenticate: Authenticate): Promise<boolean> {
    if (this.#pending === null && this.#clock.nowMs() < this.#pause.untilMs) {
      if (this.#pause.refusal !== undefined) throw this.#pause.refusal;
      if (this.#token !== null) return false;
    }
    try {
      const hasAccount = await this.logIn(authenticate);
      this.#pause = { untilMs: this.#clock.nowMs() + PAUSE_MS };
      return hasAccount;
    } catch (refusal) {
      if (isFinal(refusal)) this.#pause = { untilMs: this.#clock.nowMs() + PAUSE_MS, refusal };
      throw refusal;
    }
  }

  async #tryAccounts(authenticate: Authenticate): Promise<boolean> {
    const accounts = await this.#accounts();
    for (const [at, account] of accounts.entries()) {
      try {
        this.#token = await authenticate(account).then(({ token }) => token, nullIfAuthOff);
        this.#isAuthOff = this.#token === null;
        return true;
      } catch (error) {
        if (at === accounts.length - 1 || !isFinal(error)) throw error;
      }
    }
    return false;
  }
}

function nullIfAuthOff(error: unknown): null {
  if (meaningIn(error)?.code === "failedPrecondition") return null;
  throw error;
}

function isFinal(error: unknown): boolean {
  return meaningIn(error)?.remedy === null;
}
