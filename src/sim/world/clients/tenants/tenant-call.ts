/** Tracks one call of an authenticated client, and checks the server's authorization decision. */
import { check } from "../../../checks/violation.ts";
import {
  TOKEN_LIFETIME_MS,
  expectedAuthVerdict,
  type ModelTokenCredentials,
  type ModelPermission,
  type AuthVerdict,
} from "../../../model/rights.ts";
import type { ModelSnapshot } from "../../../model/store-model.ts";
import type { SimCluster } from "../../cluster.ts";
import type { SimEndpoint, TokenAuthenticatedCaller } from "../etcd-call.ts";
import { SimServer } from "../../server.ts";

export interface LoginSession extends ModelTokenCredentials {
  readonly token: string;
  /** When the login request was sent. */
  readonly loginSentAtUs: number;
}

/** Returns whether a member may refuse the token, because it lacks the signing key or knows of no use of the token. */
export function mayHaveExpired(session: LoginSession, cluster: SimCluster): boolean {
  const { timeline, settings, checks } = cluster;
  if (checks.tokenSecretChecker.hasSeveralSecrets(session.tokenEpoch)) return true;
  const slackMs = settings.clockDrift > 0 ? Infinity : 2;
  return (timeline.nowUs - session.loginSentAtUs) / 1000 > TOKEN_LIFETIME_MS - slackMs;
}

export class TenantCall implements TokenAuthenticatedCaller {
  /**
   * A client address that only this call uses. Log entries record the client's address, so they can be traced back to
   * the call.
   */
  readonly uniqueClientAddress: string;
  readonly token: string | null;
  readonly loginSession: LoginSession | null;
  /** The oldest state with which a server may answer the call. */
  readonly oldestServableIndex: number;
  readonly #cluster: SimCluster;

  constructor(
    {
      cluster,
      loginSession,
    }: {
      readonly cluster: SimCluster;
      readonly loginSession: LoginSession | null;
    },
    endpoint: SimEndpoint,
  ) {
    this.uniqueClientAddress = `fd00::${[0, 0, 0].map(() => cluster.random.int(1, 9999)).join(":")}`;
    this.token = loginSession?.token ?? null;
    this.loginSession = loginSession;
    this.#cluster = cluster;
    const servers = endpoint instanceof SimServer ? [endpoint] : cluster.servers;
    this.oldestServableIndex = Math.min(
      ...servers.map((each) => each.monotonicStateChecker.highestServedIndex),
    );
  }

  /**
   * Checks the server's authorization result, `found`. It must be correct for at least one of `modelStates`, which are
   * the states of the reference model during the call.
   */
  checkAuthorization(
    what: string,
    found: AuthVerdict,
    modelStates: readonly ModelSnapshot[],
    rights: readonly ModelPermission[],
  ): void {
    const { loginSession } = this;
    const { checks } = this.#cluster;
    const mayBeExpired = loginSession !== null && mayHaveExpired(loginSession, this.#cluster);
    const invalidLogin = loginSession && { ...loginSession, tokenEpoch: -1 };
    // Use may have renewed the token. single-login.ts checks when a token must and must not expire.
    const verdictsAt = (point: ModelSnapshot): readonly AuthVerdict[] =>
      [loginSession, ...(mayBeExpired ? [invalidLogin] : [])].map((login) =>
        expectedAuthVerdict(point, checks.stateMachineChecker.model.history, login, rights),
      );
    check(
      "Rights",
      modelStates.some((point) => verdictsAt(point).includes(found)),
      () => {
        return `${what} by ${loginSession?.user ?? "nobody"}: ${found}, instead of ${[...new Set(modelStates.flatMap(verdictsAt))].join(" or ")}`;
      },
    );
  }
}
