import { remainingMs, type CallTimeLimit, type Deadline } from "../base/deadline.ts";
import type { MemberRpcClient } from "../leader-proxy/server-clients.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import type { AttemptOutcome } from "../leader-proxy/attempt-outcome.ts";
import type { ClusterConnection } from "../leader-proxy/cluster-connection.ts";
import type { CallResult, SendToServerFunction } from "../leader-proxy/leader-call.ts";

/** How long the result of a server's health check is cached. */
const HEALTH_CHECK_CACHE_TTL_MS = 1000;
/** How long to wait for one server before asking the next. */
const ATTEMPT_TIMEOUT_MS = 500;
/** The pause after a round in which no server responded. */
const READ_RETRY_DELAY_MS = 50;

interface CachedHealth {
  readonly isHealthy: boolean;
  readonly expiresAt: Deadline;
}

/**
 * Sends reads with consistency LOCAL, which any server answers from its applied state, even without a leader. Servers
 * are used round-robin. One that fails to respond is tried last for the next second.
 *
 * A read request has no cluster id, and a server of another cluster may have taken over the address. So each server
 * must have confirmed its identity within the last second.
 */
export class SerializableReadBalancer {
  #roundRobinIndex = 0;
  readonly #healthByServer = new WeakMap<MemberRpcClient, CachedHealth>();

  async read(
    cluster: ClusterConnection,
    send: SendToServerFunction,
    { timeoutMs, deadline }: CallTimeLimit,
  ): Promise<CallResult> {
    while (remainingMs(deadline) > 0 && !cluster.closed) {
      for (const id of this.#serversInAttemptOrder(cluster)) {
        if (remainingMs(deadline) === 0) break;
        const timeoutMs = Math.min(ATTEMPT_TIMEOUT_MS, remainingMs(deadline));
        const outcome = await this.#readFromServer(cluster, id, send, timeoutMs);
        if (outcome?.kind === "answered") return outcome;
      }
      await Bun.sleep(Math.min(READ_RETRY_DELAY_MS, remainingMs(deadline)));
    }
    const why = cluster.closed
      ? "the cluster was replaced or stopped"
      : `no server answered within ${Math.round(timeoutMs)} ms`;
    return { kind: "unserved", mayHaveTakenEffect: false, reason: why };
  }

  /** Returns the member ids in round-robin order, with unhealthy members last. */
  #serversInAttemptOrder(cluster: ClusterConnection): readonly MemberId[] {
    const ids = cluster.cluster.members.map(({ id }) => id);
    this.#roundRobinIndex = (this.#roundRobinIndex + 1) % ids.length;
    const rotated = [...ids.slice(this.#roundRobinIndex), ...ids.slice(0, this.#roundRobinIndex)];
    const isUnhealthy = (id: MemberId): boolean =>
      this.#wasRecentlyHealthy(cluster.clientForMember(id)) === false;
    return [...rotated.filter((id) => !isUnhealthy(id)), ...rotated.filter(isUnhealthy)];
  }

  /** Sends the read to one server. Resolves to null if a status call does not confirm that it is the expected member. */
  async #readFromServer(
    cluster: ClusterConnection,
    id: MemberId,
    send: SendToServerFunction,
    timeoutMs: number,
  ): Promise<AttemptOutcome | null> {
    const client = cluster.clientForMember(id);
    if (client === null) return null;
    if (this.#wasRecentlyHealthy(client) !== true) {
      const isHealthy = (await cluster.status(id, timeoutMs)) !== null;
      this.#setHealth(client, isHealthy);
      if (!isHealthy) return null;
    }
    const outcome = await new Promise<AttemptOutcome>((resolve) => send(client, timeoutMs, resolve));
    if (outcome.kind !== "answered") this.#setHealth(client, false);
    return outcome;
  }

  #setHealth(client: MemberRpcClient, isHealthy: boolean): void {
    this.#healthByServer.set(client, { isHealthy, expiresAt: performance.now() + HEALTH_CHECK_CACHE_TTL_MS });
  }

  /** Returns whether a server was recently healthy, or null if there is no recent result. */
  #wasRecentlyHealthy(client: MemberRpcClient | null): boolean | null {
    const health = client === null ? undefined : this.#healthByServer.get(client);
    return health === undefined || remainingMs(health.expiresAt) === 0 ? null : health.isHealthy;
  }
}
