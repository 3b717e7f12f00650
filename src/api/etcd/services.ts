/** Assembles the gRPC services of etcd's API. Every member serves all of them, whether or not it is the leader. */
import type { Authenticator } from "../../auth/identity.ts";
import type { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { Capacity } from "../../engine/node/maintenance/capacity.ts";
import type { Clock } from "../../base/clock.ts";
import { LeaseExpiryManager } from "../../engine/lease/lease-clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { WatchHub } from "../../engine/watch/watch-hub.ts";
import { historyService } from "../native/history-service.ts";
import { limitService } from "../limits/limit-service.ts";
import { QuotaGate } from "../limits/quota-gate.ts";
import { QuotaUsage } from "../limits/quota-usage.ts";
import { LimitTally } from "../limits/limit-tally.ts";
import { sizesMethod } from "../native/sizes-service.ts";
import type { StreamActivityReporter } from "../load/finished-calls.ts";
import type { Members } from "../members.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { Authorizer } from "../../auth/rights.ts";
import { alarmMethod } from "./cluster/alarm-service.ts";
import { authService } from "./auth/auth-service.ts";
import { clusterChangeMethods } from "./cluster/cluster-changes.ts";
import { clusterService } from "./cluster/cluster-service.ts";
import { electionService } from "./locks/election-service.ts";
import { CompactionHashes } from "./cluster/compaction-hashes.ts";
import { hashService } from "./cluster/hash-service.ts";
import { ResponseHeaders } from "./header.ts";
import { kvService } from "./kv/kv-service.ts";
import { leaseService } from "./lease/lease-service.ts";
import { lockService } from "./locks/lock-service.ts";
import type { Passwords } from "../../auth/passwords.ts";
import type { RequestLimits } from "../../net/requests/request-limits.ts";
import { snapshotMethod } from "./cluster/snapshot-service.ts";
import { StoreAccess } from "./store-access.ts";
import type { Tokens } from "../../auth/tokens.ts";
import { watchMethod } from "./watch/watch-service.ts";
import type { Routing } from "../../routing/routing.ts";
import { RPC } from "../../net/methods.ts";
import type { ServedMethod } from "../calls/pipeline.ts";
import type { Audit } from "../journal/audit.ts";
import { standbyService } from "../native/standby-service.ts";

export interface EtcdServicesOptions {
  readonly node: Node;
  readonly machine: StateReader;
  readonly capacity: Capacity;
  readonly members: Members;
  readonly log: Logger;
  /** How often idle watches get a progress notification. */
  readonly progressMs: number | undefined;
  /** Registers a listener that runs after log entries have been applied. */
  readonly addAppliedListener: (listener: () => void) => void;
  /** The minimum election timeout. */
  readonly electionTimeoutMs?: number;
  readonly routing: Routing;
  readonly clock: Clock;
  /** Returns the wall-clock time in milliseconds. */
  readonly timeOfDay?: () => number;
  /** The clock for lease expiry, which the simulator can run faster. Defaults to `clock`. */
  readonly leaseTimeSource?: Clock;
  /** The size of the slices in which WatchHub delivers changes. */
  readonly watchSliceBytes?: number;
  readonly queue: TurnQueue;
  readonly finished?: StreamActivityReporter;
  readonly requestLimits: RequestLimits;
  readonly maxLearners: number;
  readonly authenticator: Authenticator;
  readonly rights: Authorizer;
  readonly audit: Audit;
  readonly tokens: Tokens;
  readonly passwords: Passwords;
  /** Returns a cryptographically random string. */
  readonly newSecret: () => string;
  /** Resolves when this member has saved its current users and roles to disk. */
  readonly waitUntilUsersSaved: () => Promise<void>;
  /** Rejects with GrpcError if enabling authentication would leave the members unable to authenticate to each other. */
  readonly checkPeersCanAuthenticate: () => Promise<void>;
}

export class EtcdServices {
  readonly methods: readonly ServedMethod[];
  readonly access: StoreAccess;
  readonly hub: WatchHub;
  readonly leaseExpiry: LeaseExpiryManager;
  readonly limitTally: LimitTally;

  constructor(options: EtcdServicesOptions) {
    const { node, machine, capacity, members, routing, clock, queue, rights } = options;
    const { clusterId, longIds } = members.clusterIds;
    const headers = new ResponseHeaders(clusterId, node.status().id, () => node.currentTerm, longIds);
    const hub = new WatchHub(machine, options.watchSliceBytes, queue);
    node.observe({ isWatched: () => hub.metricCounts.inStep > 0 });
    const leaseClock = new LeaseExpiryManager(node, machine, options.leaseTimeSource ?? clock);
    this.limitTally = new LimitTally(() => machine.clusterInfo.limits, options.log, clock);
    const access = new StoreAccess(node, machine, routing, headers, clock, rights, capacity);
    const quotaUsage = new QuotaUsage(machine);
    node.observe({
      afterTurn: () => quotaUsage.runScanStep() && node.wake(),
      halted: () => quotaUsage.stop(),
    });
    routing.forwardHandler.quotaGate = new QuotaGate({
      node,
      machine,
      usage: quotaUsage,
      tally: this.limitTally,
    });
    const hashes = new CompactionHashes(machine, queue);
    // Compute no hashes during log replay after a restart, which can repeat many compactions.
    machine.onBeforeCompaction = (revision, isOfClient) =>
      hashes.saveHashBeforeCompaction(revision, isOfClient && node.hasCaughtUpAfterRestart);
    node.observe({ halted: () => hashes.stop() });
    const hasLeader = (): boolean => node.status().leaderId !== null;
    const context = { ...options, hasLeader, access, headers, hub, leaseExpiry: leaseClock, clusterId };
    options.addAppliedListener(() => {
      rights.onEntriesApplied();
      hub.onEntriesApplied();
    });
    this.access = access;
    this.hub = hub;
    this.leaseExpiry = leaseClock;
    this.methods = [
      ...kvService(context),
      ...leaseService(context),
      ...lockService(context),
      ...electionService(context),
      ...clusterService(context),
      ...clusterChangeMethods(context),
      alarmMethod(context),
      snapshotMethod(context),
      ...hashService(context, node.hasher, hashes),
      ...authService(context),
      ...limitService({ ...context, limitTally: this.limitTally, quotaUsage }),
      ...historyService(context, options.timeOfDay),
      sizesMethod(context),
      ...standbyService(context),
      [RPC.Watch.Watch.path, watchMethod(context)],
    ];
  }

  start(): void {
    this.leaseExpiry.start();
  }

  stop(): void {
    this.leaseExpiry.stop();
  }
}
