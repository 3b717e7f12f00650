import { AuthState, retiredTokenKey } from "../engine/kv/auth/auth-state.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";

/** Returns an auth state in which clients must log in, and no login succeeds. `tokenKey` must be secret. */
export function authStateThatDeniesEveryone(tokenKey: string): AuthState {
  return new AuthState({ revision: 1, tokenKey, users: new Map(), roles: new Map(), revocations: [] });
}

/**
 * The latest users and roles that a server knows. The server saves them in a file, because after a restart its state
 * machine lags until the log is known to be committed. Without the file, the server could treat authentication as
 * disabled meanwhile.
 */
export class LatestAuthStateTracker {
  readonly #stateMachine: AuthAndStore;
  readonly #writeUsersFile: (auth: AuthState) => Promise<void>;
  #savedAuth: AuthState;
  /** Stands in for the users while they are unknown. Null if they are known. */
  #standIn: AuthState | null;
  #pendingSave = Promise.resolve();
  /** Whether `#pendingSave` has yet to begin. It then also covers later changes. */
  #isSaveQueued = false;
  #unfinishedSaves = 0;
  #authStateFromPeer: AuthState | null = null;
  #overrideIfAuthDisabledLocally: AuthState | null = null;

  /**
   * `saved` is the content of the users file at startup. If it is null, the file is damaged, and the users are unknown
   * until `beginSaving`. Meanwhile the file is left alone, and authentication counts as enabled. `save` replaces that
   * file durably, and never rejects.
   */
  constructor(
    machine: AuthAndStore,
    saved: AuthState | null,
    generateKey: () => string,
    save: (auth: AuthState) => Promise<void>,
  ) {
    this.#stateMachine = machine;
    this.#savedAuth = saved ?? new AuthState();
    this.#standIn = saved === null ? authStateThatDeniesEveryone(generateKey()) : null;
    this.#writeUsersFile = save;
  }

  get areUnknown(): boolean {
    return this.#standIn !== null;
  }

  /** Whether the users file lacks a change that this server has applied. */
  get isSaving(): boolean {
    return this.#unfinishedSaves > 0;
  }

  /** The users and roles that are used to authorize calls. */
  get auth(): AuthState {
    const { newestLocalAuthState } = this;
    if (this.#authStateFromPeer !== null && this.#authStateFromPeer.revision > newestLocalAuthState.revision)
      return this.#authStateFromPeer;
    if (newestLocalAuthState.isEnabled) return newestLocalAuthState;
    return this.#overrideIfAuthDisabledLocally ?? this.#standIn ?? newestLocalAuthState;
  }

  /**
   * The users and roles in the state machine or those saved on disk, whichever are newer. Ignores the overrides of
   * `overrideLocalAuthState`.
   */
  get newestLocalAuthState(): AuthState {
    const { auth } = this.#stateMachine;
    return isNewer(this.#savedAuth, auth) ? this.#savedAuth : auth;
  }

  get store(): AuthAndStore["store"] {
    return this.#stateMachine.store;
  }

  /**
   * Temporarily overrides this server's users and roles, in memory only. In order of preference, the server uses:
   * 1. `users`, another member's auth state, if it is newer than the local state.
   * 2. The local state, if it has authentication enabled or `fallback` is null.
   * 3. `fallback`, a state that denies access. It is for when a peer reports that authentication is enabled, but does
   *    not send its users.
   */
  overrideLocalAuthState(users: AuthState | null, fallback: AuthState | null): void {
    this.#authStateFromPeer = users;
    this.#overrideIfAuthDisabledLocally = fallback;
  }

  /** Saves the users if the entries just applied have changed them. */
  saveIfChanged(): void {
    const { auth } = this.#stateMachine;
    if (!isNewer(auth, this.#savedAuth)) return;
    this.#savedAuth = auth;
    void this.rewriteUsersFile();
  }

  /** Replaces the damaged users file. Call it when the state machine is up to date. */
  beginSaving(): Promise<void> {
    this.#standIn = null;
    this.#savedAuth = this.newestLocalAuthState;
    return this.rewriteUsersFile();
  }

  /** Writes the users file again, and resolves when it is saved. */
  rewriteUsersFile(): Promise<void> {
    if (this.areUnknown || this.#isSaveQueued) return this.#pendingSave;
    this.#isSaveQueued = true;
    this.#unfinishedSaves += 1;
    this.#pendingSave = this.#pendingSave.then(() => {
      this.#isSaveQueued = false;
      return this.#writeUsersFile(this.#savedAuth).finally(() => (this.#unfinishedSaves -= 1));
    });
    return this.#pendingSave;
  }

  /** Resolves when the users file has all changes to users and roles that this server has applied. */
  whenSaved(): Promise<void> {
    return this.#pendingSave;
  }
}

function isNewer(auth: AuthState, other: AuthState): boolean {
  if (auth.revision !== other.revision) return auth.revision > other.revision;
  const { tokenKey } = other;
  return tokenKey !== null && tokenKey !== auth.tokenKey && retiredTokenKey(tokenKey) === auth.tokenKey;
}

type AuthAndStore = Pick<StateReader, "auth"> & Partial<Pick<StateReader, "store">>;
