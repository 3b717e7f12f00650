/** Everything that a server serves to etcd's clients. Every server answers every call. */
import type { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import type { Capacity } from "../../engine/node/upkeep/capacity.ts";
import type { Clock } from "../../engine/node/clock.ts";
import { LeaseClock } from "../../engine/lease/lease-clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { ServerId } from "../../engine/raft/entry.ts";
import type { Members } from "../members.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { Rights } from "../../auth/rights.ts";
import { alarmMethod } from "./cluster/alarm-service.ts";
import { authService } from "./auth/auth-service.ts";
import { clusterChanges } from "./cluster/cluster-changes.ts";
import { clusterService } from "./cluster/cluster-service.ts";
import { electionService } from "./locks/election-service.ts";
import { hashService } from "./cluster/hash-service.ts";
import { ResponseHeaders } from "./header.ts";
import { kvService } from "./kv/kv-service.ts";
import { leaseService } from "./lease/lease-service.ts";
import { lockService } from "./locks/lock-service.ts";
import type { EtcdMethod } from "./method.ts";
import { Passwords } from "../../auth/passwords.ts";
import type { RequestLimits } from "./request-limits.ts";
import { snapshotMethod } from "./cluster/snapshot-service.ts";
import { StoreAccess } from "./store-access.ts";
import type { Tokens } from "../../auth/tokens.ts";
import { watchMethod } from "./watch/watch-service.ts";
import { OldLeader } from "./old-leader.ts";
import type { Routing } from "../../routing/routing.ts";

export interface EtcdServicesOptions {
  /** Of new password hashes. Default: as in etcd. */
  readonly bcryptCost?: number;
  readonly node: Node;
  readonly machine: KvStateMachine;
  readonly capacity: Capacity;
  readonly clusterId: string;
  readonly id: ServerId;
  readonly members: Members;
  readonly log: Logger;
  /** See WatchContext. */
  readonly progressMs: number | undefined;
  /** Returns the "host:port" at which this server reaches another one; null if that is no member. */
  readonly addressOf: (id: ServerId) => string | null;
  readonly routing: Routing;
  readonly clock: Clock;
  readonly queue: TurnQueue;
  readonly requestLimits: RequestLimits;
  readonly maxLearners: number;
  readonly rights: Rights;
  readonly tokens: Tokens;
  /** Returns a random text that nobody can guess. */
  readonly newSecret: () => string;
  /** Resolves when the users and roles that this server has applied are saved. */
  readonly usersSaved: () => Promise<void>;
  /** Rejects with GrpcError if the servers could not recognise each other with authentication. */
  readonly checkPeers: () => Promise<void>;
}

export class EtcdServices {
  readonly methods: readonly EtcdMethod[];
  readonly access: StoreAccess;
  readonly hub: WatchHub;
  readonly #rights: Rights;
  readonly leaseClock: LeaseClock;
  readonly #oldLeader: OldLeader;

  constructor({
    node,
    machine,
    capacity,
    clusterId,
    id,
    members,
    log,
    progressMs,
    addressOf,
    routing,
    clock,
    queue,
    requestLimits,
    maxLearners,
    rights,
    tokens,
    bcryptCost,
    newSecret,
    usersSaved,
    checkPeers,
  }: EtcdServicesOptions) {
    const headers = new ResponseHeaders(
      clusterId,
      id,
      () => node.status().currentTerm,
      members.cluster.longIds,
    );
    const oldLeader = new OldLeader(addressOf);
    const hub = new WatchHub(machine, undefined, queue);
    const leaseClock = new LeaseClock(node, machine, clock);
    const access = new StoreAccess(node, routing, oldLeader, headers, clock, rights, capacity);
    const hasLeader = (): boolean => node.status().leaderId !== null;
    const context = {
      newSecret,
      hasLeader,
      node,
      machine,
      capacity,
      access,
      rights,
      headers,
      hub,
      leaseClock,
      requestLimits,
      maxLearners,
      queue,
      members,
      log,
      progressMs,
      clusterId,
      clock,
    };
    this.access = access;
    this.#rights = rights;
    this.hub = hub;
    this.leaseClock = leaseClock;
    this.#oldLeader = oldLeader;
    this.access = access;
    this.methods = [
      ...kvService(context),
      ...leaseService(context),
      ...lockService(context),
      ...electionService(context),
      ...clusterService(context),
      ...clusterChanges(context),
      alarmMethod(context),
      snapshotMethod(context),
      ...hashService(context),
      ...authService({
        ...context,
        passwords: new Passwords(clock, newSecret(), bcryptCost),
        tokens,
        usersSaved,
        checkPeers,
      }),
      ["/etcdserverpb.Watch/Watch", watchMethod(context)],
    ];
  }

  start(): void {
    this.leaseClock.start();
  }

  stop(): void {
    this.leaseClock.stop();
    this.#oldLeader.close();
  }

  /** Called when entries were applied. */
  applied(): void {
    this.#rights.applied();
    this.hub.applied();
  }
}
