/**
 * The secrets that sign tokens (rule B14). Backups are copies of the replicated state and of the log, so the secrets are
 * in neither. Members get them from the leader (server/membership/token-secret-exchange.ts), and keep them in their
 * users files.
 *
 * Secrets belong to one value of the replicated `AuthState.tokenKey`. That value changes when authentication is enabled,
 * with `raftkv auth replace-key`, and when a cluster is restored or forced, which ends all tokens.
 */
import { usableSecrets, type SavedTokenSecrets } from "../engine/storage/users-file.ts";

export class TokenSecrets {
  #secretsByTokenKey: SavedTokenSecrets;

  constructor(saved: SavedTokenSecrets = new Map()) {
    this.#secretsByTokenKey = saved;
  }

  /**
   * Returns the secrets that verify tokens. The first signs new ones. There are several if a leader had
   * to draw one before it learned of an earlier one.
   */
  of(tokenKey: string | null): readonly string[] {
    return this.#secretsByTokenKey.get(tokenKey ?? "") ?? [];
  }

  /** Replaces all secrets, and returns whether they have changed. Only the usable ones are kept. */
  replace(tokenKey: string, secrets: readonly string[]): boolean {
    const distinct = usableSecrets(tokenKey, secrets);
    if (distinct.join() === this.of(tokenKey).join()) return false;
    this.#secretsByTokenKey = new Map([[tokenKey, distinct]]);
    return true;
  }
}
