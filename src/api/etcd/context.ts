/** The dependencies shared by the handlers of etcd's API. */
import type { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { LeaseExpiryManager } from "../../engine/lease/lease-clock.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { Authorizer } from "../../auth/rights.ts";
import type { StreamActivityReporter } from "../load/finished-calls.ts";
import type { ResponseHeaders } from "./header.ts";
import type { LeaderContext } from "./leader-requirement.ts";
import type { RequestLimits } from "../../net/requests/request-limits.ts";
import type { StoreAccess } from "./store-access.ts";
import type { Audit } from "../journal/audit.ts";
import { etcdError, STANDBY_ERROR_TEXT } from "../../net/wire/etcd-errors.ts";

export interface EtcdContext extends LeaderContext {
  /** Returns a cryptographically random string. */
  readonly newSecret: () => string;
  readonly machine: StateReader;
  readonly access: StoreAccess;
  readonly rights: Authorizer;
  readonly audit: Audit;
  readonly headers: ResponseHeaders;
  /** Reports the activity of open streams to load accounting and the call log. */
  readonly finished?: StreamActivityReporter | undefined;
  readonly hub: WatchHub;
  readonly leaseExpiry: LeaseExpiryManager;
  /** The size limits for writes and transactions. */
  readonly requestLimits: RequestLimits;
  /** The queue that spreads client calls over event loop turns, so that they do not delay heartbeats. */
  readonly queue: TurnQueue;
}

/**
 * Throws GrpcError if this cluster is a standby. A standby cannot serve linearizable reads, because its source may have
 * newer writes.
 */
export function requireNotStandby({ machine }: Pick<EtcdContext, "machine">): void {
  if (machine.clusterInfo.isStandby) throw etcdError(STANDBY_ERROR_TEXT);
}
