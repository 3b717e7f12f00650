/** What a real server builds on its node for the clients of etcd: the routing, and all services but those for members and backups. */
import { alarmMethod } from "../../api/etcd/cluster/alarm-service.ts";
import { authService, type AuthContext } from "../../api/etcd/auth/auth-service.ts";
import { electionService } from "../../api/etcd/locks/election-service.ts";
import { hashService } from "../../api/etcd/cluster/hash-service.ts";
import { ResponseHeaders } from "../../api/etcd/header.ts";
import { kvService } from "../../api/etcd/kv/kv-service.ts";
import { leaseService } from "../../api/etcd/lease/lease-service.ts";
import { lockService } from "../../api/etcd/locks/lock-service.ts";
import { DEFAULT_REQUEST_LIMITS } from "../../api/etcd/request-limits.ts";
import { StoreAccess } from "../../api/etcd/store-access.ts";
import { watchMethod } from "../../api/etcd/watch/watch-service.ts";
import { Guard, NO_USERS } from "../../auth/guard.ts";
import { Rights } from "../../auth/rights.ts";
import type { Random } from "../../base/random.ts";
import { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { LeaseClock } from "../../engine/lease/lease-clock.ts";
import type { Clock, Timer } from "../../engine/node/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { smallIdOf } from "../../engine/storage/member-ids.ts";
import { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { Method } from "../../net/grpc/server/server-call.ts";
import { TurnQueue, type TurnClock } from "../../net/grpc/server/turn-queue.ts";
import { createRouting, type Routing } from "../../routing/routing.ts";
import { observeWrites } from "../checks/waiting-writes.ts";
import type { Environment } from "../environment.ts";
import { LINK_TIMEOUT_MS, SimLink } from "./leader-link.ts";
import type { SimNetwork } from "./network.ts";
import { LIMITS } from "./node-options.ts";
import type { SimProcess } from "./process.ts";

/** Mostly so little that a watch which is behind sends several messages, and that a revision has several fragments. */
const SLICE_BYTES = [100, 100, 3000] as const;

/** How long a busy server takes until its next turn, at most. */
const MAX_BUSY_US = 2000;
/** More than the tasks of one turn may take. */
const MAX_TASK_MS = 10;

/** Most connections of watchers last longer. */
const PROGRESS_MS = 100;

/** Ids below this are those of frontends. */
const FIRST_ROUTER_ID = 2 ** 32;

/** What the administrators do to users and roles holds up the routing, but locks no client out. */
const NOBODY = { auth: new KvStateMachine().auth };
const GUARD = new Guard({ isEncrypted: false, authority: () => NO_USERS });

/** Nobody logs in, and bcrypt would take real time. */
const NO_LOGINS = {
  passwords: { hash: (password: string) => Promise.resolve(password) } as AuthContext["passwords"],
  tokens: {} as AuthContext["tokens"],
  usersSaved: () => Promise.resolve(),
  checkPeers: () => Promise.resolve(),
};

/** Alarms name no server. */
const NO_MEMBERS = { memberIdOf: smallIdOf, serverIdOf: () => null };

const NO_OLD_LEADER = { pass: () => Promise.resolve("unseen" as const) };

/** Work takes no virtual time, so a plain queue would finish every long read in one turn. This clock advances whenever it is read. */
class BusyClock implements TurnClock {
  /** How long each turn takes. It has time for one task then. null: it varies. */
  turnUs: number | null = null;
  readonly #clock: SimProcess;
  readonly #random: Random;
  #spentMs = 0;

  constructor(clock: SimProcess, random: Random) {
    this.#clock = clock;
    this.#random = random;
  }

  nowMs(): number {
    this.#spentMs += this.turnUs === null ? this.#random.skewed(0, MAX_TASK_MS) : MAX_TASK_MS;
    return this.#clock.nowMs() + this.#spentMs;
  }

  setTimer(delayMs: number, action: () => void): Timer {
    return this.#clock.setTimer(delayMs, action);
  }

  defer(action: () => void): void {
    this.#clock.input(this.turnUs ?? this.#random.skewed(1, MAX_BUSY_US), action);
  }
}

function faster(clock: Clock, speed: number): Clock {
  return {
    nowMs: () => speed * clock.nowMs(),
    setTimer: (delayMs, action) => clock.setTimer(delayMs / speed, action),
    defer: (action) => clock.defer(action),
  };
}

export interface SimServices {
  readonly routing: Routing;
  /** Of the queue of tasks, in seeds with clients of ranges. */
  readonly busyClock: Pick<BusyClock, "turnUs">;
  /** By path. */
  readonly methods: ReadonlyMap<string, Method>;
  /** Called when entries were applied. */
  readonly applied: () => void;
}

export function startServices(
  {
    node,
    machine,
    process: clock,
  }: { readonly node: Node; readonly machine: KvStateMachine; readonly process: SimProcess },
  parts: Environment & { readonly network: SimNetwork },
): SimServices {
  const { random, settings, fail } = parts;
  const { id } = node.status();
  clock.busyUs = () => (machine.isApplying ? random.int(0, settings.stepUs) : 0);
  const routerId = FIRST_ROUTER_ID + random.int(0, 2 ** 24) * 2 ** 24 + random.int(0, 2 ** 24 - 1);
  const routing = createRouting({
    node,
    clock,
    link: new SimLink(id, clock, parts),
    routerId,
    limits: LIMITS,
  });
  observeWrites(routing.writes, { id, clock, linkTimeoutMs: LINK_TIMEOUT_MS, fail });
  const headers = new ResponseHeaders("simulated", id, () => node.status().currentTerm);
  const rights = new Rights(GUARD, node, machine, NOBODY);
  const busyClock = new BusyClock(clock, random);
  const queue = new TurnQueue(settings.rangeClients > 0 ? busyClock : clock);
  const context = {
    machine,
    clock,
    headers,
    rights,
    access: new StoreAccess(node, routing, NO_OLD_LEADER, headers, clock, rights),
    hub: new WatchHub(machine, random.pick(SLICE_BYTES), queue),
    leaseClock: new LeaseClock(node, machine, faster(clock, settings.leaseSpeed)),
    progressMs: PROGRESS_MS,
    requestLimits: DEFAULT_REQUEST_LIMITS,
    queue,
    hasLeader: () => node.status().leaderId !== null,
    newSecret: () => `${random.int(0, 2 ** 30)}`,
  };
  if (settings.leaseholders + settings.contenders > 0) context.leaseClock.start();
  return {
    routing,
    busyClock,
    methods: new Map([
      ...kvService(context),
      ...leaseService(context),
      ...lockService(context),
      ...electionService(context),
      ...hashService(context),
      ...authService({ ...context, ...NO_LOGINS }),
      alarmMethod({ ...context, node, members: NO_MEMBERS }),
      ["/etcdserverpb.Watch/Watch", watchMethod(context)],
    ]),
    applied: () => {
      rights.applied();
      context.hub.applied();
    },
  };
}
