/** The dependencies shared by the handlers of etcd's API. */
import type { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { LeaseExpiryManager } from "../../engine/lease/lease-clock.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { Authorizer } from "../../auth/rights.ts";
import type { StreamActivityReporter } from "../load/finished-calls.ts";
import type { ResponseHeaderEncoder } from "./header.ts";
import type { LeaderRequirementContext } from "./leader-requirement.ts";
import type { RequestLimits } from "../../net/requests/request-limits.ts";
import type { StoreAccess } from "../calls/store-access.ts";
import type { ClientActionAuditor } from "../journal/audit.ts";
import { etcdError, STANDBY_ERROR_TEXT } from "../../net/wire/etcd-errors.ts";
import type { WaitingLockCalls } from "./locks/waiting-calls.ts";

export interface EtcdContext extends LeaderRequirementContext {
  /** Returns a cryptographically random string. */
  readonly generateSecureRandomString: () => string;
  readonly machine: StateReader;
  readonly access: StoreAccess;
  readonly authorizer: Authorizer;
  readonly audit: ClientActionAuditor;
  readonly headerEncoder: ResponseHeaderEncoder;
  /** Reports the activity of open streams to load accounting and the call log. */
  readonly streamActivityReporter?: StreamActivityReporter | undefined;
  readonly watchHub: WatchHub;
  readonly leaseExpiryManager: LeaseExpiryManager;
  /** The size limits for writes and transactions. */
  readonly requestLimits: RequestLimits;
  readonly waitingCalls: WaitingLockCalls;
  /** The queue that spreads client calls over event loop turns, so that they do not delay heartbeats. */
  readonly queue: FairScheduler;
}

/**
 * Throws GrpcError if this cluster is a standby. A standby cannot serve linearizable reads, because its source may have
 * newer writes.
 */
export function requireNotStandby({ machine }: Pick<EtcdContext, "machine">): void {
  if (machine.clusterInfo.isStandby) throw etcdError(STANDBY_ERROR_TEXT);
}
