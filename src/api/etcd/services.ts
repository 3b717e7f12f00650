/** Assembles the gRPC services of etcd's API. Every member serves all of them, whether or not it is the leader. */
import type { AuthEnabling } from "../peer/auth-enabling.ts";
import type { Authenticator } from "../../auth/identity.ts";
import type { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { StoreCapacity } from "../../engine/node/maintenance/capacity.ts";
import type { Clock } from "../../base/clock.ts";
import { LeaseExpiryManager } from "../../engine/lease/lease-clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { WatchHub } from "../../engine/watch/watch-hub.ts";
import { historyService } from "../native/history-service.ts";
import { usageLimitService } from "../limits/limit-service.ts";
import { QuotaGate } from "../limits/quota-gate.ts";
import { QuotaUsage } from "../limits/quota-usage.ts";
import { LimitViolationTracker } from "../limits/limit-tally.ts";
import { createPrefixSizesMethod } from "../native/sizes-service.ts";
import type { StreamActivityReporter } from "../load/finished-calls.ts";
import type { Members } from "../members.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { Authorizer } from "../../auth/rights.ts";
import { createAlarmMethod } from "./cluster/alarm-service.ts";
import { authService } from "./auth/auth-service.ts";
import { clusterChangeMethods } from "./cluster/cluster-changes.ts";
import { clusterService } from "./cluster/cluster-service.ts";
import { electionService } from "./locks/election-service.ts";
import { CompactedRevisionHashes } from "./cluster/compaction-hashes.ts";
import { hashService } from "./cluster/hash-service.ts";
import { ResponseHeaderEncoder } from "./header.ts";
import { kvService } from "./kv/kv-service.ts";
import { leaseService } from "./lease/lease-service.ts";
import { lockService } from "./locks/lock-service.ts";
import type { PasswordService } from "../../auth/passwords.ts";
import type { RequestLimits } from "../../net/requests/request-limits.ts";
import { serveSnapshotRpc } from "./cluster/snapshot-service.ts";
import { StoreAccess } from "../calls/store-access.ts";
import type { Tokens } from "../../auth/tokens.ts";
import { createWatchMethod } from "./watch/watch-service.ts";
import type { Routing } from "../../routing/writes/routing.ts";
import { RPC } from "../../net/methods.ts";
import type { ServedMethod } from "../calls/pipeline.ts";
import type { ClientActionAuditor } from "../journal/audit.ts";
import { createFinishUpgradeMethod } from "../native/upgrade-service.ts";
import { certificateService, type MemberCertificates } from "../native/certificate-service.ts";
import { standbyService, type StandbyCopyKeeper } from "../native/standby-service.ts";
import { WaitingLockCalls } from "./locks/waiting-calls.ts";

export interface EtcdServicesOptions {
  readonly node: Node;
  readonly machine: StateReader;
  readonly capacity: StoreCapacity;
  readonly members: Members;
  readonly certificates: MemberCertificates;
  /** Whether this member was started with a password for root, or with --require-auth. */
  readonly isStartedWithLogin?: boolean;
  readonly standbyCopies: StandbyCopyKeeper;
  readonly log: Logger;
  /** How often idle watches get a progress notification. */
  readonly watchProgressIntervalMs: number | undefined;
  /** Registers a listener that runs after log entries have been applied. */
  readonly addAppliedListener: (listener: () => void) => void;
  readonly routing: Routing;
  readonly clock: Clock;
  /** Returns the wall-clock time in milliseconds. */
  readonly nowEpochMs: () => number;
  /** The clock for lease expiry, which the simulator can run faster. Defaults to `clock`. */
  readonly leaseTimeSource?: Clock;
  /** The size of the slices in which WatchHub delivers changes. */
  readonly watchSliceBytes?: number;
  readonly queue: FairScheduler;
  readonly streamActivityReporter?: StreamActivityReporter;
  readonly requestLimits: RequestLimits;
  readonly maxLearners: number;
  /** Whether the member refuses clients without a certificate. */
  readonly needsClientCertificates?: boolean;
  readonly authenticator: Authenticator;
  readonly authorizer: Authorizer;
  readonly audit: ClientActionAuditor;
  readonly tokens: Tokens;
  readonly passwordService: PasswordService;
  /** Returns a cryptographically random string. */
  readonly generateSecureRandomString: () => string;
  /** Resolves when this member has saved its current users and roles to disk. */
  readonly waitUntilUsersSavedToDisk: () => Promise<void>;
  readonly authEnabling: AuthEnabling;
}

export class EtcdServices {
  readonly methods: readonly ServedMethod[];
  readonly access: StoreAccess;
  readonly watchHub: WatchHub;
  readonly waitingCalls: WaitingLockCalls = new WaitingLockCalls();
  readonly leaseExpiryManager: LeaseExpiryManager;
  readonly limitViolationTracker: LimitViolationTracker;

  constructor(options: EtcdServicesOptions) {
    const { node, machine, capacity, members, routing, clock, queue, authorizer } = options;
    const { clusterId, longIds } = members.clusterIdentity;
    const headers = new ResponseHeaderEncoder(clusterId, node.status().id, () => node.currentTerm, longIds);
    const hub = new WatchHub(machine, options.watchSliceBytes, queue);
    node.addObserver({ hasWatchingClients: () => hub.metricCounts.inStep > 0 });
    const leaseClock = new LeaseExpiryManager(node, machine, options.leaseTimeSource ?? clock);
    this.limitViolationTracker = new LimitViolationTracker(
      () => machine.clusterInfo.limits,
      options.log,
      clock,
    );
    const access = new StoreAccess(node, machine, routing, headers, clock, authorizer, capacity);
    const quotaUsage = new QuotaUsage(machine);
    node.addObserver({
      afterTurn: () => quotaUsage.advancePrefixUsageScan() && node.wake(),
      onHalted: () => quotaUsage.stop(),
    });
    routing.forwardHandler.quotaGate = new QuotaGate({
      node,
      machine,
      usage: quotaUsage,
      limitViolationTracker: this.limitViolationTracker,
    });
    const hashes = new CompactedRevisionHashes(machine, queue);
    // Compute no hashes during log replay after a restart, which can repeat many compactions.
    machine.onBeforeCompaction = (revision, isOfClient) =>
      hashes.saveHashBeforeCompaction(revision, isOfClient && node.hasCaughtUpAfterRestart);
    node.addObserver({ onHalted: () => hashes.stop() });
    const hasLeader = (): boolean => !node.leaderAbsence.isLasting;
    const context = {
      ...options,
      hasLeader,
      knowsLeaderNow: (): boolean => node.status().leaderId !== null,
      access,
      headerEncoder: headers,
      watchHub: hub,
      waitingCalls: this.waitingCalls,
      leaseExpiryManager: leaseClock,
      clusterId,
    };
    options.addAppliedListener(() => {
      authorizer.onEntriesApplied();
      hub.onEntriesApplied();
    });
    this.access = access;
    this.watchHub = hub;
    this.leaseExpiryManager = leaseClock;
    this.methods = [
      ...kvService(context),
      ...leaseService(context),
      ...lockService(context),
      ...electionService(context),
      ...clusterService(context),
      ...clusterChangeMethods(context),
      createAlarmMethod(context),
      serveSnapshotRpc(context),
      ...hashService(context, node.hasher, hashes),
      ...authService(context),
      ...usageLimitService({ ...context, limitViolationTracker: this.limitViolationTracker, quotaUsage }),
      ...historyService(context, options.nowEpochMs),
      createPrefixSizesMethod(context),
      ...certificateService(context),
      ...standbyService(context),
      createFinishUpgradeMethod(context),
      [RPC.Watch.Watch.path, createWatchMethod(context)],
    ];
  }

  start(): void {
    this.leaseExpiryManager.start();
  }

  stop(): void {
    this.leaseExpiryManager.stop();
  }
}
