/**
 * Clients exceed first the quota and then the rate limit of a key prefix. The limits must hold whichever member the
 * clients call, and even if the leader fails (rules Q1 to Q3).
 */
import type { CommandContent, RetryIds } from "../../../engine/kv/commands/command.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { LIMIT_KINDS, type UsageLimit } from "../../../engine/kv/limits.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { plainPut } from "../../model/store-model.ts";
import { callEtcdApiWithoutRetry, isUnknownOutcome } from "../../world/clients/etcd-call.ts";
import { operationRequest } from "../../world/clients/operation-messages.ts";
import { range } from "../../world/cluster.ts";
import type { SimServer } from "../../world/server.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "../healed-cluster.ts";
import { FAULT_DURATION_US } from "./durations.ts";

const PREFIX_WITH_QUOTA_AND_RATE_LIMIT = "limited ";
const LIMIT_SUBJECT = { scope: "prefix", name: PREFIX_WITH_QUOTA_AND_RATE_LIMIT } as const;
/** The ids of a call that is sent twice. No simulated frontend uses this `routerId`. */
const RETRIED_CALL_IDS: RetryIds = { routerId: 1_000_003, routerCall: 1, pending: 1 };

/** The time window in which the racing puts start. If the leader is made to fail, that also happens in this window. */
const MAX_DELAY_OF_RACING_PUTS_US = 100_000;
const CONCURRENT_PUT_COUNT = 12;

const RATE_LIMIT_WRITES_PER_SECOND = 2;
const FLOOD_PUT_COUNT = 10;
const FLOOD_PUT_TIMEOUT_US = 2_000_000;
/** The most puts that the rate limit may admit before the deadline, including one at the very start. */
const MAX_ADMITTED_PUTS = (RATE_LIMIT_WRITES_PER_SECOND * FLOOD_PUT_TIMEOUT_US) / 1e6 + 1;

type PutOutcome = "done" | "unknown" | "failed" | "refusedByQuota" | "refusedByRate";

interface PutAttempt {
  /** The written value. It is also used as the key, so it begins with `PREFIX_WITH_QUOTA_AND_RATE_LIMIT`. */
  readonly value: string;
  readonly outcome: PutOutcome;
}

interface PutOptions {
  readonly server?: SimServer;
  readonly timeoutUs?: number;
  readonly retryIds?: RetryIds;
}

export function hitQuotaAndRateLimits(healed: HealedCluster): void {
  if (healed.leader === null) return;
  healed.beginPhase("clients reach the quota and the rate of a prefix");
  const first = healed.runUntilSettled(
    "the first put under a quota",
    put(healed, "limited first", { retryIds: RETRIED_CALL_IDS }),
  );
  const operation = {
    kind: "delete",
    range: prefixKeyRange(PREFIX_WITH_QUOTA_AND_RATE_LIMIT),
    wantsFormer: false,
  } as const;
  commitAtLeader(healed, { kind: "operation", operation });

  const raced = fillQuotaWithConcurrentPuts(healed);
  if (first?.outcome === "done") {
    // Retry the first put. Its key has been deleted, so the retry looks like a put that adds a key to the full quota. A
    // server that checked the quota before recognising the retry would wrongly refuse it.
    const repeated = healed.runUntilSettled(
      "a repeated put",
      put(healed, first.value, { retryIds: RETRIED_CALL_IDS }),
      "Limits",
    );
    check(
      "Limits",
      repeated?.outcome !== "refusedByQuota",
      () => "a quota refuses a put that has taken effect",
    );
  }
  const flooded = exceedRateLimit(healed);

  commitAtLeader(healed, { kind: "clusterInfo", change: { kind: "noLimit", subject: LIMIT_SUBJECT } });
  expectLimits(healed, []);
  const last = healed.runUntilSettled("a put without a limit", put(healed, "limited last"), "Limits");
  check("Limits", last?.outcome === "done", () => `without a limit, a put ends as ${last?.outcome}`);
  healed.runUntilConverged("after the limit was removed");
  for (const { value, outcome } of [...raced, ...flooded]) {
    const times = countAppliedPuts(healed, value);
    const isRight = outcome === "unknown" ? times <= 1 : times === Number(outcome === "done");
    check(
      "Limits",
      isRight,
      () => `the put of "${value}" ends as ${outcome}, and has taken effect ${times} times`,
    );
  }
}

/**
 * Checks that concurrent puts fill the quota exactly, even if the leader fails, or if a follower is isolated when the
 * quota is set (rule Q2).
 */
function fillQuotaWithConcurrentPuts(healed: HealedCluster): readonly PutAttempt[] {
  const { random, network, timeline, settings } = healed.cluster;
  const keys = random.int(0, CONCURRENT_PUT_COUNT / 2);
  const limit = { ...LIMIT_SUBJECT, keys, isDryRun: false };
  const picked = healed.pickLeaderAndSpareFollower();
  const fault = picked === null ? "none" : random.pick(["followerCutOff", "leaderCutOff", "leaderKilled"]);
  if (picked !== null && fault === "followerCutOff") healed.isolate(picked.follower.server);
  commitAtLeader(healed, { kind: "clusterInfo", change: { kind: "limit", limit } });

  const puts: PutAttempt[] = [];
  for (const n of range(CONCURRENT_PUT_COUNT)) {
    const send = (): void => void put(healed, `limited race ${n}`).then((each) => puts.push(each));
    timeline.schedule(random.int(0, MAX_DELAY_OF_RACING_PUTS_US), send);
  }
  healed.runFor(random.int(0, MAX_DELAY_OF_RACING_PUTS_US));
  if (picked !== null && fault === "leaderCutOff") healed.isolate(picked.leader.server);
  if (fault === "leaderKilled") picked?.leader.server.kill();
  // Write enough entries to trigger a snapshot, so that the isolated follower may learn of the quota from the snapshot
  // instead of the log.
  for (const n of range(fault === "followerCutOff" ? Math.min(30, settings.snapshot.everyEntries) : 0))
    commitAtLeader(healed, { kind: "put", key: "unlimited", value: `unlimited ${n}` });
  healed.runFor(FAULT_DURATION_US);
  network.heal();
  if (fault === "leaderKilled") picked?.leader.server.start();
  healed.runUntil(
    "Pending requests are answered",
    2 * CONVERGENCE_TIMEOUT_US,
    () => puts.length === CONCURRENT_PUT_COUNT,
    () => `only ${puts.length} of ${CONCURRENT_PUT_COUNT} puts under a quota have ended`,
  );
  expectLimits(healed, [limit]);

  // The leader's failure may have lost some puts, so fill the rest of the quota one put at a time.
  const rest = range(keys + 1).flatMap(
    (n) => healed.runUntilSettled("a put under a quota", put(healed, `limited rest ${n}`)) ?? [],
  );
  const all = [...puts, ...rest];
  const used = all.filter(({ value }) => countAppliedPuts(healed, value) > 0).length;
  const outcome = rest.at(-1)?.outcome;
  check("Limits", used === keys && outcome === "refusedByQuota", () => {
    return `a quota of ${keys} keys has admitted ${used}, and the last put ends as ${outcome}`;
  });
  return all;
}

/** Floods one member with puts. The rate limit must admit some, and refuse the others at their deadline (rule Q3). */
function exceedRateLimit(healed: HealedCluster): readonly PutAttempt[] {
  const limit = { ...LIMIT_SUBJECT, writesPerSecond: RATE_LIMIT_WRITES_PER_SECOND, isDryRun: false };
  commitAtLeader(healed, { kind: "clusterInfo", change: { kind: "limit", limit } });
  expectLimits(healed, [limit]);
  const { timeline } = healed.cluster;
  const options = { server: randomVoter(healed), timeoutUs: FLOOD_PUT_TIMEOUT_US };
  const beganUs = timeline.nowUs;
  const flood = range(FLOOD_PUT_COUNT).map(async (n) => {
    const each = await put(healed, `limited flood ${n}`, options);
    const waitedUs = timeline.nowUs - beganUs;
    check("Limits", each.outcome !== "refusedByRate" || waitedUs > FLOOD_PUT_TIMEOUT_US / 2, () => {
      return `a rate refuses a put after ${waitedUs / 1000} ms, long before its deadline`;
    });
    return each;
  });
  const puts = healed.runUntilSettled("a flood of puts", Promise.all(flood), "Limits") ?? [];
  const passed = puts.filter(({ value }) => countAppliedPuts(healed, value) > 0).length;
  check("Limits", passed > 1 && passed <= MAX_ADMITTED_PUTS, () => {
    return `a rate of ${RATE_LIMIT_WRITES_PER_SECOND} per second lets ${passed} puts pass in ${FLOOD_PUT_TIMEOUT_US / 1e6} s`;
  });
  return puts;
}

function expectLimits(healed: HealedCluster, expected: readonly UsageLimit[]): void {
  healed.runUntilConverged("after a limit has changed");
  for (const { id, machine } of healed.runningMemberServers) {
    const limits = machine?.clusterInfo.limits ?? expected;
    check(
      "Limits",
      serializeLimits(limits) === serializeLimits(expected),
      () => `server ${id} has the limits ${serializeLimits(limits)}`,
    );
  }
}

/** Serialises limits with a fixed field order, so that they can be compared as text. */
function serializeLimits(limits: readonly UsageLimit[]): string {
  return JSON.stringify(limits, ["scope", "name", "isDryRun", ...LIMIT_KINDS]);
}

export function commitAtLeader(healed: HealedCluster, content: CommandContent): void {
  const outcome = healed.runUntilExecuted(content);
  check("Convergence", outcome?.kind === "done", () => {
    return `a ${content.kind} ends as ${outcome?.kind}: ${healed.describe()}`;
  });
}

function put(healed: HealedCluster, value: string, options: PutOptions = {}): Promise<PutAttempt> {
  const { cluster } = healed;
  const { server = randomVoter(healed), timeoutUs = CONVERGENCE_TIMEOUT_US, retryIds = null } = options;
  const request = operationRequest(plainPut({ key: value, value }));
  return new Promise((resolve) => {
    callEtcdApiWithoutRetry(
      cluster,
      server,
      request,
      { timeoutUs, routed: retryIds, isGoClient: true },
      (answer) => {
        const outcome =
          answer instanceof GrpcError ? classifyPutError(answer) : answer === null ? "unknown" : "done";
        if (outcome === "refusedByQuota" || outcome === "refusedByRate")
          cluster.faultCounter.increment(outcome);
        cluster.recordTraceEvent({
          subject: "limited client",
          what: `put: ${outcome}`,
          detail: { server: server.id, value },
        });
        resolve({ value, outcome });
      },
    );
  });
}

function classifyPutError(error: GrpcError): PutOutcome {
  if (error.message.includes("quota exceeded")) return "refusedByQuota";
  if (error.message.includes("has delayed the call")) return "refusedByRate";
  return isUnknownOutcome(error) ? "unknown" : "failed";
}

function randomVoter({ cluster, runningVoters }: HealedCluster): SimServer {
  return cluster.random.shuffle(runningVoters)[0]?.server ?? cluster.servers[0];
}

function countAppliedPuts({ cluster }: HealedCluster, value: string): number {
  return cluster.checks.stateMachineChecker.model.countPutsOfValue(value);
}
