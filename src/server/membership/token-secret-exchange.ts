/**
 * Gives all members the same secrets for signing tokens (auth/token-secrets.ts), without the log.
 *
 * Once in each term, a member sends its secrets to the leader, and gets the leader's. The leader draws a secret if
 * neither has one. A secret is lost only with all members that have it, and clients then log in again.
 */
import type { LatestAuthStateTracker } from "../../auth/known-users.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import type { TokenSecrets } from "../../auth/token-secrets.ts";
import { raceTimer } from "../../base/clock.ts";
import { MIN_VERSION_FOR_TOKEN_SECRETS } from "../../engine/kv/cluster-version.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { Engine } from "../engine.ts";
import type { OperatingSystem } from "../system.ts";

/** The request is the token key and the member's secrets, and the answer is the leader's secrets, all separated by spaces. */
export const TOKEN_SECRETS_TOPIC = "tokenSecrets";
const EXCHANGE_TIMEOUT_MS = 2000;
const RETRY_DELAY_MS = 50;
/** How long an exchange waits for the users file. A stalled disk must not prevent logins. */
const SAVE_TIMEOUT_MS = 1000;

export class TokenSecretExchange {
  readonly #engine: Engine;
  readonly #system: OperatingSystem;
  readonly #users: LatestAuthStateTracker;
  readonly #secrets: TokenSecrets;
  #lastExchange: { readonly term: number; readonly tokenKey: string } | null = null;
  #pendingExchange: Promise<void> | null = null;
  #isRunning = false;

  constructor(engine: Engine, system: OperatingSystem, users: LatestAuthStateTracker, secrets: TokenSecrets) {
    this.#engine = engine;
    this.#system = system;
    this.#users = users;
    this.#secrets = secrets;
    engine.routing.forwardHandler.registerHandler(TOKEN_SECRETS_TOPIC, (body) => this.#answerAsLeader(body));
    engine.addAppliedListener(() => void this.#exchangeIfDue());
  }

  start(stop: AbortSignal): void {
    this.#isRunning = true;
    stop.addEventListener("abort", () => (this.#isRunning = false));
    void this.#exchangeIfDue();
  }

  /** Returns a promise for the end of an attempt to get the secrets, or null if this member has them. */
  fetchIfMissing(): Promise<void> | null {
    const { tokenKey } = this.#users.auth;
    return tokenKey === null || this.#secrets.of(tokenKey).length > 0 ? null : this.#exchangeIfDue();
  }

  /** Returns a promise for the end of an attempt, or null if no exchange is due. A failed attempt is repeated. */
  #exchangeIfDue(): Promise<void> | null {
    const { node, machine } = this.#engine;
    const { tokenKey } = machine.auth;
    if (tokenKey === null || machine.clusterInfo.version < MIN_VERSION_FOR_TOKEN_SECRETS) return null;
    // The applied term changes with each leader's first entry, and is cheaper to read than the node's status.
    const term = node.termAt(machine.appliedIndex) ?? 0;
    const isDone = this.#lastExchange?.term === term && this.#lastExchange.tokenKey === tokenKey;
    if (this.#pendingExchange !== null || isDone || !this.#isRunning) return this.#pendingExchange;
    this.#pendingExchange = this.#tryExchange(term, tokenKey).finally(() => {
      this.#pendingExchange = null;
      this.#system.clock.setTimer(RETRY_DELAY_MS, () => void this.#exchangeIfDue());
    });
    return this.#pendingExchange;
  }

  async #tryExchange(term: number, tokenKey: string): Promise<void> {
    const { clock } = this.#system;
    // An applied listener runs within a turn of the node, which must end before the node is called again.
    await Promise.resolve();
    const request = Buffer.from([tokenKey, ...this.#secrets.of(tokenKey)].join(" "), "latin1");
    const answer = await this.#engine.routing.leaderOnlyRequestRouting.askLeader(
      TOKEN_SECRETS_TOPIC,
      request,
      {
        deadlineMs:
          clock.nowMs() + callTimeoutMs(EXCHANGE_TIMEOUT_MS, this.#engine.node.farthestVoterRoundTripMs),
        changesState: false,
        hasPermission: () => this.#isRunning,
      },
    );
    if (!Buffer.isBuffer(answer) || !this.#isRunning || tokenKey !== this.#engine.machine.auth.tokenKey)
      return;
    this.#store(tokenKey, [...answer.toString("latin1").split(" "), ...this.#secrets.of(tokenKey)]);
    const save = (): Promise<void> => this.#users.whenSaved();
    await raceTimer(clock, SAVE_TIMEOUT_MS, save, () => {});
    this.#lastExchange = { term, tokenKey };
  }

  #answerAsLeader(request: Buffer): Buffer {
    const [tokenKey = "", ...received] = request.toString("latin1").split(" ");
    // This also refuses a call that was admitted without credentials, just before authentication was enabled.
    if (tokenKey !== this.#engine.machine.auth.tokenKey)
      throw new GrpcError(STATUS.failedPrecondition, "the member has other users than the leader");
    this.#store(tokenKey, [...this.#secrets.of(tokenKey), ...received]);
    if (this.#secrets.of(tokenKey).length === 0)
      this.#store(tokenKey, [this.#system.generateSecureRandomString()]);
    return Buffer.from(this.#secrets.of(tokenKey).join(" "), "latin1");
  }

  #store(tokenKey: string, secrets: readonly string[]): void {
    if (this.#secrets.replace(tokenKey, secrets)) void this.#users.rewriteUsersFile();
  }
}
