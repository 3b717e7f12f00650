/**
 * Clients exceed the quota and then the rate limit of a key prefix, through any member and while the leader fails
 * (rules Q1 to Q3).
 */
import { LIMITS_VERSION } from "../../../engine/kv/cluster-version.ts";
import type { CommandContent, RoutedCall } from "../../../engine/kv/commands/command.ts";
import { keysWithPrefix } from "../../../engine/kv/key-range.ts";
import { MEASURES, type Limit } from "../../../engine/kv/limits.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { plainPut } from "../../model/store-model.ts";
import { callEtcdOnce, isUnknownOutcome } from "../../world/clients/etcd-call.ts";
import { operationRequest } from "../../world/clients/operation-messages.ts";
import { range } from "../../world/cluster.ts";
import type { SimServer } from "../../world/server.ts";
import { CONVERGENCE_US, type HealedCluster } from "../healed-cluster.ts";
import { FAULT_US } from "./durations.ts";

const PREFIX = "limited ";
const SUBJECT = { scope: "prefix", name: PREFIX } as const;
/** The ids of a call that is sent twice. No simulated frontend uses this `routerId`. */
const RETRIED_CALL: RoutedCall = { routerId: 1_000_003, routerCall: 1, pending: 1 };

/** The puts that race for the quota begin within this time, and the leader fails within it. */
const RACE_US = 100_000;
const RACING_PUTS = 12;

const WRITES_PER_SECOND = 2;
const FLOOD_PUTS = 10;
const FLOOD_TIMEOUT_US = 2_000_000;
/** The most puts that the rate limit may admit before the deadline, including one at the very start. */
const MAX_ADMITTED_PUTS = (WRITES_PER_SECOND * FLOOD_TIMEOUT_US) / 1e6 + 1;

type Outcome = "done" | "unknown" | "failed" | "refusedByQuota" | "refusedByRate";

interface Put {
  /** The value, which is also the key and so begins with PREFIX. */
  readonly value: string;
  readonly outcome: Outcome;
}

interface PutOptions {
  readonly server?: SimServer;
  readonly timeoutUs?: number;
  readonly routed?: RoutedCall;
}

export function reachLimits(healed: HealedCluster): void {
  if ((healed.leader?.node.clusterVersion ?? 0) < LIMITS_VERSION) return;
  healed.beginPhase("clients reach the quota and the rate of a prefix");
  const first = healed.outcomeOf(put(healed, "limited first", { routed: RETRIED_CALL }));
  const operation = { kind: "delete", range: keysWithPrefix(PREFIX), wantsFormer: false } as const;
  commit(healed, { kind: "operation", operation });

  const raced = raceForQuota(healed);
  if (first?.outcome === "done") {
    // A retry must be recognised before the quota check. As a new write it would be refused: the key is gone and the
    // quota full.
    const repeated = healed.outcomeOf(put(healed, first.value, { routed: RETRIED_CALL }));
    check(
      "Limits",
      repeated?.outcome !== "refusedByQuota",
      () => "a quota refuses a put that has taken effect",
    );
  }
  const flooded = exceedRateLimit(healed);

  commit(healed, { kind: "clusterInfo", change: { kind: "noLimit", subject: SUBJECT } });
  expectLimits(healed, []);
  const last = healed.outcomeOf(put(healed, "limited last"));
  check("Limits", last?.outcome === "done", () => `without a limit, a put ends as ${last?.outcome}`);
  healed.converge("after the limit was removed");
  for (const { value, outcome } of [...raced, ...flooded]) {
    const times = timesPut(healed, value);
    const isRight = outcome === "unknown" ? times <= 1 : times === Number(outcome === "done");
    check(
      "Limits",
      isRight,
      () => `the put of "${value}" ends as ${outcome}, and has taken effect ${times} times`,
    );
  }
}

/** Checks that concurrent puts fill the quota exactly, even if a follower misses the limit or the leader fails (rule Q2). */
function raceForQuota(healed: HealedCluster): readonly Put[] {
  const { random, network, timeline, settings } = healed.cluster;
  const keys = random.int(0, RACING_PUTS / 2);
  const limit = { ...SUBJECT, keys, isDryRun: false };
  const picked = healed.pickFollower();
  const fault = picked === null ? "none" : random.pick(["followerCutOff", "leaderCutOff", "leaderKilled"]);
  if (picked !== null && fault === "followerCutOff") healed.isolate(picked.follower.server);
  commit(healed, { kind: "clusterInfo", change: { kind: "limit", limit } });

  const puts: Put[] = [];
  for (const n of range(RACING_PUTS)) {
    const send = (): void => void put(healed, `limited race ${n}`).then((each) => puts.push(each));
    timeline.schedule(random.int(0, RACE_US), send);
  }
  healed.run(random.int(0, RACE_US));
  if (picked !== null && fault === "leaderCutOff") healed.isolate(picked.leader.server);
  if (fault === "leaderKilled") picked?.leader.server.kill();
  // Write enough entries to trigger a snapshot, so that the isolated follower may learn of the quota from the snapshot
  // instead of the log.
  for (const n of range(fault === "followerCutOff" ? Math.min(30, settings.snapshot.everyEntries) : 0))
    commit(healed, { kind: "put", key: "unlimited", value: `unlimited ${n}` });
  healed.run(FAULT_US);
  network.heal();
  if (fault === "leaderKilled") picked?.leader.server.start();
  healed.runUntil(2 * CONVERGENCE_US, () => puts.length === RACING_PUTS);
  expectLimits(healed, [limit]);

  // The leader's failure may have lost some puts, so fill the rest of the quota one put at a time.
  const rest = range(keys + 1).flatMap((n) => healed.outcomeOf(put(healed, `limited rest ${n}`)) ?? []);
  const all = [...puts, ...rest];
  const used = all.filter(({ value }) => timesPut(healed, value) > 0).length;
  const outcome = rest.at(-1)?.outcome;
  check("Limits", used === keys && outcome === "refusedByQuota", () => {
    return `a quota of ${keys} keys has admitted ${used}, and the last put ends as ${outcome}`;
  });
  return all;
}

/** Floods one member with puts. The rate limit must admit some, and refuse the others at their deadline (rule Q3). */
function exceedRateLimit(healed: HealedCluster): readonly Put[] {
  const limit = { ...SUBJECT, writesPerSecond: WRITES_PER_SECOND, isDryRun: false };
  commit(healed, { kind: "clusterInfo", change: { kind: "limit", limit } });
  expectLimits(healed, [limit]);
  const { timeline } = healed.cluster;
  const options = { server: anyVoter(healed), timeoutUs: FLOOD_TIMEOUT_US };
  const beganUs = timeline.nowUs;
  const flood = range(FLOOD_PUTS).map(async (n) => {
    const each = await put(healed, `limited flood ${n}`, options);
    const waitedUs = timeline.nowUs - beganUs;
    check("Limits", each.outcome !== "refusedByRate" || waitedUs > FLOOD_TIMEOUT_US / 2, () => {
      return `a rate refuses a put after ${waitedUs / 1000} ms, long before its deadline`;
    });
    return each;
  });
  const puts = healed.outcomeOf(Promise.all(flood)) ?? [];
  const passed = puts.filter(({ value }) => timesPut(healed, value) > 0).length;
  check("Limits", passed > 1 && passed <= MAX_ADMITTED_PUTS, () => {
    return `a rate of ${WRITES_PER_SECOND} per second lets ${passed} puts pass in ${FLOOD_TIMEOUT_US / 1e6} s`;
  });
  return puts;
}

function expectLimits(healed: HealedCluster, expected: readonly Limit[]): void {
  healed.converge("after a limit has changed");
  for (const { id, state } of healed.members.map(({ server }) => server)) {
    const limits = state.kind === "running" ? state.machine.clusterInfo.limits : expected;
    check(
      "Limits",
      textOf(limits) === textOf(expected),
      () => `server ${id} has the limits ${textOf(limits)}`,
    );
  }
}

/** Serialises limits with a fixed field order, so that they can be compared as text. */
function textOf(limits: readonly Limit[]): string {
  return JSON.stringify(limits, ["scope", "name", "isDryRun", ...MEASURES]);
}

export function commit(healed: HealedCluster, content: CommandContent): void {
  const outcome = healed.outcomeOf(healed.leader?.node.execute({ ...content, request: null, routed: null }));
  check("Convergence", outcome?.kind === "done", () => {
    return `a ${content.kind} ends as ${outcome?.kind}: ${healed.describe()}`;
  });
}

function put(healed: HealedCluster, value: string, options: PutOptions = {}): Promise<Put> {
  const { cluster } = healed;
  const { server = anyVoter(healed), timeoutUs = CONVERGENCE_US, routed = null } = options;
  const request = operationRequest(plainPut({ key: value, value }));
  return new Promise((resolve) => {
    callEtcdOnce(cluster, server, request, { timeoutUs, routed }, (answer) => {
      const outcome = answer instanceof GrpcError ? failureOf(answer) : answer === null ? "unknown" : "done";
      if (outcome === "refusedByQuota" || outcome === "refusedByRate") cluster.faults.count(outcome);
      cluster.record({
        subject: "limited client",
        what: `put: ${outcome}`,
        detail: { server: server.id, value },
      });
      resolve({ value, outcome });
    });
  });
}

function failureOf(error: GrpcError): Outcome {
  if (error.message.includes("quota exceeded")) return "refusedByQuota";
  if (error.message.includes("has delayed the call")) return "refusedByRate";
  return isUnknownOutcome(error) ? "unknown" : "failed";
}

function anyVoter({ cluster, voters }: HealedCluster): SimServer {
  return cluster.random.shuffle(voters)[0]?.server ?? cluster.servers[0];
}

function timesPut({ cluster }: HealedCluster, value: string): number {
  return cluster.checks.stateMachine.model.timesPut(value);
}
