/** Checks that lease expiry, lease renewal and lock handover happen in time in a healthy cluster. */
import type { CommandContent } from "../../engine/kv/commands/command.ts";
import { NO_LEASE, type LeaseId } from "../../engine/kv/key-version.ts";
import { unconditionalTxn } from "../../engine/kv/txn/transaction.ts";
import { check } from "../checks/violation.ts";
import { lock, unlock } from "../world/clients/contender.ts";
import { DirectToServerClient } from "../world/clients/direct-client.ts";
import { sendAndCheckOperation, sendAndCheckWrite } from "../world/clients/checked-calls.ts";
import {
  grantWithAutoId,
  renewLeaseAndCheck,
  queryLeaseTtlAndCheck,
} from "../world/clients/leases/leaseholder.ts";
import { RANGE_WORKLOAD_KEYS, RandomOperations } from "../world/clients/random-operations.ts";
import type { HealedCluster } from "./healed-cluster.ts";

/** How much virtual time passes while the slowest server clock, which runs at 90% speed, counts one second. */
const ONE_SECOND_ON_SLOWEST_CLOCK_US = 1_000_000 / 0.9;
/** How late a lease may expire. The leader polls for expired leases every 500 ms, and a busy turn adds some delay. */
const MAX_LEASE_EXPIRY_DELAY_US = 600_000;
/**
 * How often the leader saves a lease's remaining TTL in the Raft log. The interval depends on the granted TTL, and this
 * is its value for `LONG_TTL_SECONDS`.
 */
const TTL_CHECKPOINT_INTERVAL_SECONDS = 10;
const LONG_TTL_SECONDS = 120;
const LEASE_RENEWAL_INTERVAL_US = 400_000;
/** How long the slow write takes to apply: longer than a short lease's TTL plus the expiry delay. */
const SLOW_TXN_DURATION_US = 3_500_000;
/** The number of range scans in the slow write. */
const RANGE_SCANS_IN_SLOW_TXN = 30;
/** A frontend id that no simulated frontend uses. */
const UNUSED_ROUTER_ID = 1_000_004;

/** Runs at most one lease or lock scenario, to keep runs short. */
export function runLeaseOrLockScenario(healed: HealedCluster): void {
  const { random, settings, checks } = healed.cluster;
  if (healed.leader === null) return;
  const hasLeases = settings.leaseholders > 0;
  const savesTimes = settings.leaseSpeed > 1;
  const [scenario] = random.shuffle([
    ...(settings.contenders > 0 ? [checkLockHandover] : []),
    ...(hasLeases ? [checkLeasesExpireOnTime] : []),
    ...(hasLeases && savesTimes ? [checkTtlCheckpoints, checkTtlCheckpoints] : []),
    ...(hasLeases && settings.store.stepKeys < 10 ? [renewLeaseDuringSlowTxn, renewLeaseDuringSlowTxn] : []),
  ]);
  if (scenario === undefined) return;
  const client = new DirectToServerClient("waiting client", healed.cluster, healed.runningMemberServers);
  scenario(healed, client);
  // Revoke the remaining leases, so that `awaitLeaseExpiry` need not wait for their TTLs to run out.
  const { leases } = checks.stateMachineChecker.model;
  healed.runUntilSettled(
    "the revocation of leases",
    Promise.all([...leases.keys()].map((lease) => sendAndCheckWrite(client, { kind: "revokeLease", lease }))),
  );
  healed.awaitLeaseExpiry();
  healed.runUntilConverged("after a client has waited");
}

/** Grants a lease. Returns null if the call times out on slow disks. */
function grantLease(healed: HealedCluster, client: DirectToServerClient, seconds: number): LeaseId | null {
  return healed.runUntilSettled(
    "the grant of a lease",
    grantWithAutoId(client, seconds * healed.cluster.settings.leaseSpeed),
  );
}

/** Checks that leases expire on time, and cannot be renewed afterwards (rule W6). */
function checkLeasesExpireOnTime(healed: HealedCluster, client: DirectToServerClient): void {
  const { random, timeline, checks } = healed.cluster;
  healed.beginPhase("leases are not renewed, or only once: each must end in time");
  // Wait for the leader's first lease poll, because a new leader starts counting TTLs only then.
  healed.runFor(MAX_LEASE_EXPIRY_DELAY_US);
  const ends = new Map<LeaseId, number>();
  const granted = random.shuffle([2, 2, 3, 4, 5]).flatMap((seconds) => {
    const lease = grantLease(healed, client, seconds);
    if (lease !== null) ends.set(lease, timeline.nowUs + seconds * ONE_SECOND_ON_SLOWEST_CLOCK_US);
    return lease === null ? [] : [{ lease, seconds }];
  });
  for (const { lease, seconds } of random.subset(granted, 0.3)) {
    if (healed.runUntilSettled("a renewal", renewLeaseAndCheck(client, lease)) === null) ends.delete(lease);
    else ends.set(lease, timeline.nowUs + seconds * ONE_SECOND_ON_SLOWEST_CLOCK_US);
  }
  for (const [lease, endUs] of [...ends].toSorted((a, b) => a[1] - b[1])) {
    // A renewal must fail once the TTL is over, even if the leader has not revoked the lease yet.
    healed.runFor(endUs - timeline.nowUs);
    const seconds = random.chance(0.5)
      ? healed.runUntilSettled("a renewal", renewLeaseAndCheck(client, lease))
      : null;
    check("Leases", (seconds ?? 0) === 0, () => `lease ${lease} is renewed after its time`);
    const allowedUs =
      endUs + MAX_LEASE_EXPIRY_DELAY_US + 5 * healed.meanReplicationLatencyUs - timeline.nowUs;
    const hasEnded = (): boolean => !checks.stateMachineChecker.model.leases.has(lease);
    if (!hasEnded()) healed.runUntil("Leases", allowedUs, hasEnded, () => `lease ${lease} outlives its time`);
  }
}

/**
 * Checks that a new leader resumes a long lease's countdown from the checkpointed TTL. A lease that was just renewed
 * must get its full TTL instead (rule W6).
 */
function checkTtlCheckpoints(healed: HealedCluster, client: DirectToServerClient): void {
  const { settings, checks, fail } = healed.cluster;
  healed.beginPhase("the leader restarts twice: long leases must go on with the time that they had left");
  const leases = [1, 2, 3].map(() =>
    grantLease(healed, client, Math.ceil(LONG_TTL_SECONDS / settings.leaseSpeed)),
  );
  const [idle = null, ...renewed] = leases;
  if (idle === null) return;
  healed.runFor((LONG_TTL_SECONDS / 3 / settings.leaseSpeed) * ONE_SECOND_ON_SLOWEST_CLOCK_US);
  const before = healed.runUntilSettled("a request for a lease's TTL", queryLeaseTtlAndCheck(client, idle));
  const savedSeconds = (): number =>
    checks.stateMachineChecker.model.leases.get(idle)?.checkpointedTtlSeconds ?? Infinity;
  const maxSeconds = (before ?? LONG_TTL_SECONDS) + TTL_CHECKPOINT_INTERVAL_SECONDS;
  healed.runUntil(
    "Leases",
    ONE_SECOND_ON_SLOWEST_CLOCK_US,
    () => savedSeconds() <= maxSeconds,
    () => {
      return `lease ${idle} has ${before} s left, and ${savedSeconds()} s are saved`;
    },
  );
  // A renewal must clear the remaining TTL that was saved for the lease. The first lease is renewed at the leader that
  // saved its TTL. The leader is restarted after each renewal, so the second lease tests that a new leader clears a TTL
  // that its predecessor saved.
  for (const lease of renewed.filter((each) => each !== null)) {
    healed.runUntilSettled("a renewal", renewLeaseAndCheck(client, lease));
    const { server } = healed.leader ?? {};
    server?.kill();
    server?.start();
    healed.runUntilConverged("after the leader has restarted");
    queryLeaseTtlAndCheck(client, lease).catch(fail);
    const after =
      healed.runUntilSettled("a request for a lease's TTL", queryLeaseTtlAndCheck(client, idle)) ?? 0;
    check("Leases", after <= maxSeconds, () => `lease ${idle} had ${before} s left, and now ${after} s`);
  }
}

/**
 * Checks that renewals keep a lease alive while a write takes seconds to apply (rule W5).
 *
 * Also tests the reuse of lease ids. Entries queued behind the slow write revoke two other leases, and grant their ids
 * again. Until those entries are applied, the leader keeps counting down the old leases' TTLs. The expiry of an old
 * lease must not end the new lease with the same id.
 */
function renewLeaseDuringSlowTxn(healed: HealedCluster, client: DirectToServerClient): void {
  const { settings, timeline, checks, fail } = healed.cluster;
  healed.beginPhase("a write takes seconds to apply: a lease that is renewed meanwhile must not end");
  const success = RANGE_WORKLOAD_KEYS.map(
    (key) => ({ kind: "put", key, value: "", lease: NO_LEASE, wantsFormer: false }) as const,
  );
  healed.runUntilSettled("a transaction", sendAndCheckOperation(client, unconditionalTxn(success)));
  const reused = [2, 6].map((seconds) => grantLease(healed, client, seconds));
  const lease = grantLease(healed, client, 2);
  if (lease === null) return;
  const stepUs =
    (SLOW_TXN_DURATION_US * settings.store.stepKeys) / (RANGE_SCANS_IN_SLOW_TXN * RANGE_WORKLOAD_KEYS.length);
  const untilUs = timeline.nowUs + SLOW_TXN_DURATION_US;
  for (const { server } of healed.runningMembers) {
    if (server.state.kind !== "running") continue;
    const { process: clock, machine } = server.state;
    clock.extraTurnDelayUs = () => (machine.isApplying && timeline.nowUs < untilUs ? stepUs : 0);
  }
  const commands: readonly CommandContent[] = [
    {
      kind: "operation",
      operation: new RandomOperations(healed.cluster).txnWithManyRangeComparisons(RANGE_SCANS_IN_SLOW_TXN),
    },
    ...reused.flatMap((id): CommandContent[] => {
      if (id === null) return [];
      return [
        { kind: "revokeLease", lease: id },
        { kind: "grantLease", lease: id, ttlSeconds: 6 * settings.leaseSpeed },
      ];
    }),
  ];
  for (const [at, content] of commands.entries()) {
    const routed = { routerId: UNUSED_ROUTER_ID, routerCall: at + 1, pending: 1 };
    healed.leader?.node.execute({ ...content, request: null, routed }).catch(fail);
  }
  while (timeline.nowUs < untilUs + MAX_LEASE_EXPIRY_DELAY_US) {
    renewLeaseAndCheck(client, lease).catch(fail);
    healed.runFor(LEASE_RENEWAL_INTERVAL_US);
  }
  check(
    "Leases",
    checks.stateMachineChecker.model.leases.has(lease),
    () => `lease ${lease} was renewed in time, and has ended`,
  );
}

function checkLockHandover(healed: HealedCluster, client: DirectToServerClient): void {
  const { fail } = healed.cluster;
  healed.beginPhase("a lock is released: the client that waits must get it");
  const [first = null, second = null] = [6, 6].map((seconds) => grantLease(healed, client, seconds));
  const key = first === null ? null : healed.runUntilSettled("a call for a free lock", lock(client, first));
  if (key === null || second === null) return;
  const waiting = lock(
    new DirectToServerClient(
      "next client",
      healed.cluster,
      client.servers,
      3 * ONE_SECOND_ON_SLOWEST_CLOCK_US,
    ),
    second,
  );
  waiting.catch(fail);
  healed.runFor(5 * healed.meanReplicationLatencyUs);
  healed.runUntilSettled("an unlock", unlock(client, key));
  check(
    "Locks",
    healed.runUntilSettled("a call for a lock that was released", waiting, "Locks") !== null,
    () => `${key} is unlocked, and the next client still waits`,
  );
}
