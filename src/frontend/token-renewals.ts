/**
 * Keeps the tokens of busy clients valid across a failover. Each use renews a token, but only at the leader that sees it.
 * So the frontend now and then asks the leader for a signed proof of the renewal, and sends the proof with the token.
 */
import { TOKEN_RENEWAL_HEADER, tokenOf, type CallWithCallerInfo } from "../auth/identity.ts";
import { elasticTimeout } from "../net/grpc/client/round-trips.ts";
import { tokenLifetimeMsOfProof } from "../auth/tokens.ts";
import { deadlineIn, remainingMs, type Deadline } from "../base/deadline.ts";
import { RaftKvError } from "../base/errors.ts";
import type { Term } from "../engine/raft/entry.ts";
import type { CurrentCluster } from "../routing/calls/current-cluster.ts";
import { headerValue } from "../net/grpc/http2/request-head.ts";
import { createLogger } from "../base/observability/logger.ts";

/** Beyond this many tokens, the least recently renewed one is forgotten. Its next use asks the leader again. */
const MAX_TOKENS = 65_536;
const ASK_TIMEOUT_MS = 1000;
/** The pause if the leader gives no proof, as for a JWT or an invalid token. */
const ASK_AGAIN_WITHOUT_PROOF_MS = 60_000;
const PROOFS_PER_LIFETIME = 10;

interface Renewal {
  proof: string | null;
  askAgainAt: Deadline;
  /** The term of the leader that was last asked, until it has answered. Another leader is asked without a pause. */
  unansweredTerm: Term | null;
}

export class TokenRenewals {
  readonly #current: CurrentCluster;
  /** The keys are hashes of tokens, whose size clients decide. */
  readonly #renewals = new Map<number | bigint, Renewal>();
  #hasLoggedLimit = false;

  constructor(current: CurrentCluster) {
    this.#current = current;
  }

  proofFor(token: string): string | null {
    return this.#renewals.get(Bun.hash(token))?.proof ?? null;
  }

  /** Records that the call uses its token. Returns the latest proof of the token's renewal, or null. */
  recordUse(call: CallWithCallerInfo): string | null {
    const token = tokenOf(call);
    if (token === null) return null;
    const key = Bun.hash(token);
    const renewal = this.#renewals.get(key) ?? { proof: null, askAgainAt: 0, unansweredTerm: null };
    const { connection, authenticator } = this.#current;
    const term = connection?.leader?.term ?? null;
    const hasAskedFormerLeader = renewal.unansweredTerm !== null && renewal.unansweredTerm !== term;
    if (remainingMs(renewal.askAgainAt) > 0 && !hasAskedFormerLeader) return renewal.proof;
    const leader = connection?.clientForMember(connection.leader?.id ?? -1);
    if (!leader) return renewal.proof;
    renewal.askAgainAt = deadlineIn(ASK_TIMEOUT_MS);
    renewal.unansweredTerm = term;
    this.#renewals.delete(key);
    this.#renewals.set(key, renewal);
    if (this.#renewals.size > MAX_TOKENS) this.#forgetOldestToken();
    let proof: string | null = null;
    leader.send(
      "WhoAmI",
      {},
      elasticTimeout(ASK_TIMEOUT_MS),
      (answer) => {
        renewal.proof = proof ?? renewal.proof;
        if (answer instanceof RaftKvError) return;
        renewal.unansweredTerm = null;
        renewal.askAgainAt = deadlineIn(
          proof === null ? ASK_AGAIN_WITHOUT_PROOF_MS : tokenLifetimeMsOfProof(proof) / PROOFS_PER_LIFETIME,
        );
      },
      // An empty proof asks for a first one. It counts only if the credentials have none.
      [...authenticator.forwardingCredentialsOf(call)(leader.address), [TOKEN_RENEWAL_HEADER, ""]],
      (headers) => (proof = headerValue(headers, TOKEN_RENEWAL_HEADER)),
    );
    return renewal.proof;
  }

  #forgetOldestToken(): void {
    this.#renewals.delete(this.#renewals.keys().next().value ?? 0);
    if (this.#hasLoggedLimit) return;
    this.#hasLoggedLimit = true;
    createLogger("frontend").warn(
      "there are too many tokens, so the renewals of the oldest may not outlast a failover",
      { limit: MAX_TOKENS },
    );
  }
}
