/** Starts the production etcd services of a simulated server, in virtual time. */
import { DEFAULT_REQUEST_LIMITS } from "../../net/requests/request-limits.ts";
import { EtcdServices } from "../../api/etcd/services.ts";
import { RateGate } from "../../api/limits/rate-gate.ts";
import { MemberRateLimiter } from "../../api/limits/rates.ts";
import { Members } from "../../api/members.ts";
import { AuthGuard } from "../../auth/guard.ts";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../auth/identity.ts";
import { PasswordService, type PasswordHasher } from "../../auth/passwords.ts";
import { createUserAuthView, Authorizer } from "../../auth/rights.ts";
import { Tokens } from "../../auth/tokens.ts";
import { defaultConfig } from "../../base/config/config.ts";
import { createLogger } from "../../base/observability/logger.ts";
import type { Random } from "../../base/random.ts";
import { MemberAddressBook } from "../../net/member-addresses.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import type { GrpcMethodImplementation } from "../../net/grpc/server/server-call.ts";
import { FairScheduler, type EventLoopClock } from "../../net/grpc/server/turn-queue.ts";
import type { Routing } from "../../routing/routing.ts";
import type { Engine } from "../../server/engine.ts";
import { installCheckThatLostWritesAreResent } from "../checks/waiting-writes.ts";
import type { SimEnvironment } from "../environment.ts";
import { FORWARD_TO_LEADER_TIMEOUT_MS } from "./leader-link.ts";
import type { SimProcess } from "./process.ts";
import { TOKEN_LIFETIME_MS } from "../model/rights.ts";
import { createNativeGetHandler } from "./native-get.ts";
import { ClientActionAuditor } from "../../api/journal/audit.ts";
import { Journal } from "../../api/journal/journal.ts";

/** The possible sizes of a watch response. Most are small, so that lagging watches need several messages and fragments. */
const WATCH_RESPONSE_BYTES_CHOICES = [100, 100, 3000] as const;

/** The longest simulated delay between two runs of the task queue. */
const MAX_TURN_DELAY_US = 2000;
/**
 * The longest simulated duration of a task. It exceeds the time that `FairScheduler` may run before yielding, so some tasks
 * force a yield.
 */
const MAX_TASK_DURATION_MS = 10;

/** The interval of watch progress notifications, short enough that most simulated connections get one. */
const WATCH_PROGRESS_INTERVAL_MS = 100;

/** Stores passwords as plain text, because bcrypt would take real time. */
const PLAINTEXT_PASSWORD_HASHER: PasswordHasher = {
  hash: (password) => Promise.resolve(password.toString("latin1")),
  verify: (password, hash) => Promise.resolve(password.toString("latin1") === hash),
};

const DEFAULT_ADDRESSES = new MemberAddressBook(defaultConfig(), []);

/**
 * A clock that advances whenever it is read, to simulate CPU time. Work otherwise takes no virtual time, so the task
 * queue would finish every long read without yielding.
 */
class ClockWithSimulatedCpuCost implements EventLoopClock {
  /** If set, each turn takes this long and runs a single task. If null, durations are random. */
  fixedTurnDurationUs: number | null = null;
  readonly #clock: SimProcess;
  readonly #random: Random;
  #simulatedCpuMs = 0;

  constructor(clock: SimProcess, random: Random) {
    this.#clock = clock;
    this.#random = random;
  }

  nowMs(): number {
    this.#simulatedCpuMs +=
      this.fixedTurnDurationUs === null
        ? this.#random.intSkewedToMin(0, MAX_TASK_DURATION_MS)
        : MAX_TASK_DURATION_MS;
    return this.#clock.nowMs() + this.#simulatedCpuMs;
  }

  setTimer(delayMs: number, action: () => void): Timer {
    return this.#clock.setTimer(delayMs, action);
  }

  defer(action: () => void): void {
    this.#clock.scheduleIoCallback(
      this.fixedTurnDurationUs ?? this.#random.intSkewedToMin(1, MAX_TURN_DELAY_US),
      action,
    );
  }
}

function acceleratedClock(clock: Clock, speed: number): Clock {
  return {
    nowMs: () => speed * clock.nowMs(),
    setTimer: (delayMs, action) => clock.setTimer(delayMs / speed, action),
    defer: (action) => clock.defer(action),
  };
}

export interface SimServices {
  readonly routing: Routing;
  /** The task queue's clock, exposed so that a fault can slow reads down. Unused if `settings.rangeClients` is 0. */
  readonly cpuTimeClock: Pick<ClockWithSimulatedCpuCost, "fixedTurnDurationUs">;
  /** The gRPC methods, by path. */
  readonly methods: ReadonlyMap<string, GrpcMethodImplementation>;
}

export function startServices(
  engine: Engine,
  clock: SimProcess,
  { random, settings, fail }: SimEnvironment,
): SimServices {
  const { node, machine, routing } = engine;
  const { id } = node.status();
  clock.extraTurnDelayUs = () => (machine.isApplying ? random.int(0, settings.stepUs) : 0);
  installCheckThatLostWritesAreResent(routing.writeRouting, {
    serverId: id,
    clock,
    forwardToLeaderTimeoutMs: FORWARD_TO_LEADER_TIMEOUT_MS,
    fail,
  });
  const busyClock = new ClockWithSimulatedCpuCost(clock, random);
  // Pass `Tokens` only the auth state, so that it cannot see the store's wall-clock timestamps. In the simulator,
  // `Tokens` runs on the monotonic clock, and must not compare the two kinds of time.
  const users = {
    get auth(): typeof machine.auth {
      return machine.auth;
    },
  };
  const tokens = new Tokens(users, () => clock.nowMs(), TOKEN_LIFETIME_MS);
  const authority = createUserAuthView(machine, (token) => tokens.userForToken(token));
  const guard = new AuthGuard({
    isEncrypted: false,
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
    getAuthState: () => authority,
  });
  const authorizer = new Authorizer(guard, node, machine, machine);
  const queue = new FairScheduler(settings.rangeClients > 0 ? busyClock : clock);
  const log = createLogger("server", String(id));
  const journal = new Journal({ memberId: id, processId: "", clock, nowEpochMs: () => clock.nowMs(), log });
  const etcd = new EtcdServices({
    ...engine,
    tokens,
    passwordService: new PasswordService(clock, "simulated", undefined, PLAINTEXT_PASSWORD_HASHER),
    waitUntilUsersSavedToDisk: () => Promise.resolve(),
    checkPeersCanAuthenticate: () => Promise.resolve(),
    clock,
    log,
    audit: new ClientActionAuditor(journal, clock),
    members: new Members(node, machine, DEFAULT_ADDRESSES, {}, { clusterId: "simulated" }),
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
    authorizer,
    queue,
    watchSliceBytes: random.pick(WATCH_RESPONSE_BYTES_CHOICES),
    leaseTimeSource: acceleratedClock(clock, settings.leaseSpeed),
    watchProgressIntervalMs: WATCH_PROGRESS_INTERVAL_MS,
    requestLimits: DEFAULT_REQUEST_LIMITS,
    maxLearners: Infinity,
    generateSecureRandomString: () => `${random.int(0, 2 ** 30)}`,
  });
  if (settings.leaseholders + settings.contenders + settings.tenants > 0) etcd.start();
  // Simulated members do not exchange their usage of rate limits, so each admits the full configured rate by itself.
  const rates = new MemberRateLimiter({
    memberId: id,
    clock,
    limitViolationTracker: etcd.limitViolationTracker,
    broadcastUsage: () => {},
  });
  const follow = (): void => rates.setLimits(machine.clusterInfo.limits);
  follow();
  engine.addAppliedListener(follow);
  const gate = new RateGate({
    rateLimiter: rates,
    machine,
    requestLimits: DEFAULT_REQUEST_LIMITS,
    authorizer,
    clock,
  });
  const methods = new Map(
    etcd.methods.map(([path, method]) => [path, gate.wrapWithRateLimits(path, method, queue)]),
  );
  methods.set(...createNativeGetHandler({ node, authorizer, clock }, queue));
  return { routing, cpuTimeClock: busyClock, methods };
}
