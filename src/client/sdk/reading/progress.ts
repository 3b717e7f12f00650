/** Decides whether a server's watch progress notifications can be trusted. */
import type { FailoverConnection } from "../../core/connection.ts";
import type { Endpoint } from "../../core/endpoint.ts";
import { hasCode } from "../../core/errors.ts";
import { RPCS } from "../../core/rpcs.ts";
import type { CallOptions } from "../types.ts";

const trustsWatchProgressByEndpoint = new WeakMap<Endpoint, boolean>();

/**
 * Returns whether this etcd version sends a progress notification only after the events that it covers. That holds from
 * 3.5.13 on.
 */
export function etcdSendsProgressAfterEvents(version: string): boolean {
  const [major = 0, minor = 0, patch = 0] = version.split(".").map((part) => Number.parseInt(part, 10));
  return major > 3 || (major === 3 && (minor > 5 || (minor === 5 && patch >= 13)));
}

/** Resolves to whether the endpoint's answers to progress requests can be trusted; false if its version is unknown. */
export async function hasReliableProgressNotify(
  connection: FailoverConnection,
  endpoint: Endpoint,
  options: CallOptions,
): Promise<boolean> {
  if (endpoint.isRaftKv) return true;
  if (!trustsWatchProgressByEndpoint.has(endpoint)) {
    const verdict = await connection.read(RPCS.status, {}, connection.newTimeBudget(options)).then(
      ({ version }) => etcdSendsProgressAfterEvents(version),
      // Only etcd releases after 3.5.13 require a permission for Status. So "permission denied" shows that this etcd's
      // progress notifications can be trusted.
      (error: unknown) => (hasCode(error, "permissionDenied") ? true : undefined),
    );
    if (verdict !== undefined && connection.currentEndpoint === endpoint)
      trustsWatchProgressByEndpoint.set(endpoint, verdict);
  }
  return trustsWatchProgressByEndpoint.get(endpoint) === true;
}
