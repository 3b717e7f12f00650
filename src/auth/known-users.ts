import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";

/**
 * The latest users and roles that a server knows. The server saves them in a file, because after a restart its state
 * machine lags until the log is known to be committed. Without the file, the server could treat authentication as
 * disabled meanwhile.
 */
export class KnownUsers {
  readonly #machine: KnownState;
  readonly #save: (auth: AuthState) => Promise<void>;
  #saved: AuthState;
  #saving = Promise.resolve();
  #peerUsers: AuthState | null = null;
  #fallback: AuthState | null = null;

  /** `saved` are the users from before the restart. `save` replaces them durably, and never rejects. */
  constructor(machine: KnownState, saved: AuthState, save: (auth: AuthState) => Promise<void>) {
    this.#machine = machine;
    this.#saved = saved;
    this.#save = save;
  }

  /** The users against which calls are checked. */
  get auth(): AuthState {
    const { own } = this;
    if (this.#peerUsers !== null && this.#peerUsers.revision > own.revision) return this.#peerUsers;
    return this.#fallback === null || own.isEnabled ? own : this.#fallback;
  }

  /** The newer of this server's applied and saved users, ignoring any borrowed from another member. */
  get own(): AuthState {
    const { auth } = this.#machine;
    return auth.revision < this.#saved.revision ? this.#saved : auth;
  }

  get store(): KnownState["store"] {
    return this.#machine.store;
  }

  /**
   * Sets two temporary overrides, which are not saved. `users` come from another member, and apply while they are newer
   * than this server's. Otherwise `fallback` applies while this server has authentication disabled.
   */
  borrow(users: AuthState | null, fallback: AuthState | null): void {
    this.#peerUsers = users;
    this.#fallback = fallback;
  }

  /** Saves the users if the entries just applied have changed them. */
  saveIfChanged(): void {
    const { auth } = this.#machine;
    if (auth.revision <= this.#saved.revision) return;
    this.#saved = auth;
    void this.saveAgain();
  }

  /** Writes the users file again, and resolves when it is saved. */
  saveAgain(): Promise<void> {
    const auth = this.#saved;
    this.#saving = this.#saving.then(() => this.#save(auth));
    return this.#saving;
  }

  /** Resolves when all changes that this server has applied are saved. */
  whenSaved(): Promise<void> {
    return this.#saving;
  }
}

type KnownState = Pick<StateReader, "auth"> & Partial<Pick<StateReader, "store">>;
