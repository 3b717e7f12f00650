/**
 * The reasons for which a running member refuses clients. A failing readiness probe is not enough, because clients can
 * also address a member directly. auth/admit.ts reads them as a part of the member's stage.
 */
import type { HealthSource } from "../../api/http/probes.ts";
import type { Stage } from "../../auth/admit.ts";

type Scope = Exclude<Stage["refusesClients"], "nowhere">;

interface ClientRefusal {
  readonly scope: Scope;
  readonly why: string;
  readonly untilLifted: Promise<void>;
}

export class ClientRefusals {
  /** Whether the readiness check may pass while this member is a learner. */
  allowsLearnerToReportReady = false;
  readonly #refusals = new Set<ClientRefusal>();

  get isRefusing(): boolean {
    return this.#refusals.size > 0;
  }

  get scope(): Stage["refusesClients"] {
    if (!this.isRefusing) return "nowhere";
    return this.#refusals.values().some(({ scope }) => scope === "everywhere")
      ? "everywhere"
      : "atClientPorts";
  }

  /** Refuses client calls until the returned function is called. Health checks fail with the message `why`. */
  refuseUntilLifted(why: string, scope: Scope = "everywhere"): () => void {
    const { promise: untilLifted, resolve } = Promise.withResolvers<void>();
    const refusal = { scope, why, untilLifted };
    this.#refusals.add(refusal);
    return () => {
      this.#refusals.delete(refusal);
      resolve();
    };
  }

  async waitUntilLifted(): Promise<void> {
    for (const { untilLifted } of this.#refusals) await untilLifted;
  }

  /** Wraps a health source, so that it reports a failure while clients are refused. */
  wrapHealthSource(source: HealthSource): HealthSource {
    return {
      ...source,
      read: async () => this.#refusals.values().next().value?.why ?? source.read?.() ?? null,
      isLearner: () => !this.allowsLearnerToReportReady && source.isLearner?.() === true,
    };
  }
}
