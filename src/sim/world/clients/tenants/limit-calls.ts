/** Simulated client calls that set and list quotas and rate limits, and that exceed them on purpose. */
import { ProtoFields } from "../../../../base/protobuf/proto-fields.ts";
import { prefixKeyRange, singleKeyRange } from "../../../../engine/kv/key-range.ts";
import { isQuota, LIMIT_KINDS, type UsageLimit } from "../../../../engine/kv/limits.ts";
import { LIST_LIMITS_RPC, REMOVE_LIMIT_RPC, SET_LIMIT_RPC } from "../../../../net/wire/limit-codec.ts";
import { check } from "../../../checks/violation.ts";
import { permissionsForOperation, expectedAuthVerdict } from "../../../model/rights.ts";
import { plainPut } from "../../../model/store-model.ts";
import { range } from "../../cluster.ts";
import type { DirectToServerClient } from "../direct-client.ts";
import { nativeRequest } from "../etcd-messages.ts";
import { operationRequest } from "../operation-messages.ts";
import { RANGE_WORKLOAD_KEYS } from "../random-operations.ts";
import { quotaUsageAt } from "./limit-check.ts";
import type { Tenant } from "./tenant.ts";
import { mayHaveExpired } from "./tenant-call.ts";
import { unconditionalTxn, type KvOperation } from "../../../../engine/kv/txn/transaction.ts";
import { rangeOperationWithDefaults } from "../../../../net/requests/request-format.ts";

const CALLS_PER_BURST = 6;
const VALUE_BYTES_PER_PUT = 50;
/** A rate limiter's token bucket holds this many seconds' worth of tokens, which a burst can use at once. */
const BURST_ALLOWANCE_SECONDS = 0.2;
/**
 * The tolerance of the rate limit checks, in seconds' worth of tokens. The limiter refunds a call's tokens if the call
 * ends up not being served. A refund for an earlier call can thus let later calls briefly exceed the rate.
 */
const RATE_CHECK_TOLERANCE_SECONDS = 1;

/**
 * Sets or removes a random quota or rate limit. A quota is set close to the current usage, so that the next few writes
 * hit it.
 */
export async function changeRandomLimit(client: DirectToServerClient, user: string): Promise<void> {
  const { random, checks } = client.cluster;
  const { model } = checks.stateMachineChecker;
  const name = random.pick(["r/", "r/a", "r/b"]);
  const keys = Math.max(0, quotaUsageAt(model, name, "keys", Infinity) + random.int(-1, 2));
  const bytes = Math.max(0, quotaUsageAt(model, name, "bytes", Infinity) + random.int(-20, 100));
  const calls = random.int(2, 8);
  const rate = random.pick<Partial<UsageLimit>>([
    { writesPerSecond: calls },
    { readsPerSecond: calls },
    { writeBytesPerSecond: calls * VALUE_BYTES_PER_PUT },
    { readBytesPerSecond: calls * VALUE_BYTES_PER_PUT },
  ]);
  const measures = random.pick<Partial<UsageLimit>>([
    { keys },
    { bytes },
    { keys, bytes },
    rate,
    { ...rate, scope: "user", name: user },
  ]);
  const limit: UsageLimit = { scope: "prefix", name, isDryRun: random.chance(0.15), ...measures };
  const [isRemoval, { index }] = [random.chance(0.2), model.currentState];
  const answer = await client.call(nativeRequest(isRemoval ? REMOVE_LIMIT_RPC : SET_LIMIT_RPC, limit), limit);
  const isDone = model
    .statesFrom(index)
    .some(
      ({ limits }) =>
        serializeLimits(limits.filter((each) => each.name === limit.name)) ===
        serializeLimits(isRemoval ? [] : [limit]),
    );
  check(
    "Limits",
    isDone || !(answer instanceof ProtoFields),
    () => `the change of ${serializeLimits([limit])} has no effect`,
  );
}

/**
 * Asks one member for the limits and the quota usage, and checks them. The request sets `local`. Without it, the member
 * would also collect the other members' counters, which needs real sockets.
 */
export async function fetchAndCheckLimits(client: DirectToServerClient): Promise<void> {
  const { model } = client.cluster.checks.stateMachineChecker;
  const server = client.pickServer();
  const { node } = server;
  const index = node?.appliedIndex ?? 0;
  const answer = await client.call(nativeRequest(LIST_LIMITS_RPC, { local: true }), {}, server);
  if (!(answer instanceof ProtoFields) || server.node !== node) return;
  const { limits } = LIST_LIMITS_RPC.responseDeserialize(answer.encoded);
  const [points, found] = [model.statesFrom(index), serializeLimits(limits.map(({ limit }) => limit))];
  check(
    "Limits",
    points.some((point) => serializeLimits(point.limits) === found),
    () => `a member lists ${found}`,
  );
  // Skip the usage check if a multi-key write ran concurrently, because the reported usage may include only some of
  // that write's keys.
  if (
    model.history.changes.some(
      ({ modRevision }, at, all) =>
        modRevision > points[0].revision && modRevision === all[at - 1]?.modRevision,
    )
  )
    return;
  for (const { limit, uses } of limits) {
    for (const { measure, used } of uses) {
      if (!isQuota(measure) || used === undefined) continue;
      const isRight = points.some(
        ({ revision }) => quotaUsageAt(model, limit.name, measure, revision) === used,
      );
      check("Limits", isRight, () => `server ${server.id} counts ${used} ${measure} under ${limit.name}`);
    }
  }
}

/**
 * Sends a burst of concurrent Puts or Gets to one member, and checks that the member enforces its rate limits (rule
 * Q3). The Puts also compete for the remaining quota.
 */
export async function checkBurstIsRateLimited(tenant: Tenant): Promise<void> {
  const { model, loginSession } = tenant;
  const { random, timeline, settings, checks } = tenant.cluster;
  const server = tenant.pickServer();
  const { node } = server;
  const tokenKey = server.machine?.auth.tokenKey ?? null;
  const mayLackSecret =
    tokenKey !== null && !checks.tokenSecretChecker.hasFetchedSecrets(server.id, tokenKey);
  const [index, beganUs, isWrite] = [node?.appliedIndex ?? 0, timeline.nowUs, random.chance(0.6)];
  const prefix = random.pick(["r/a", "r/b"]);
  const keys = random.shuffle(RANGE_WORKLOAD_KEYS.filter((key) => key.startsWith(prefix)));
  const operations = range(CALLS_PER_BURST).map((n) => {
    const [key = prefix, value] = [
      keys[n],
      `${random.int(0, 2 ** 30)}b${beganUs}`.padEnd(VALUE_BYTES_PER_PUT),
    ];
    const operation = isWrite ? plainPut({ key, value }) : rangeOperationWithDefaults(singleKeyRange(key));
    const never = { range: singleKeyRange(key), field: "version", relation: "less", operand: 0 } as const;
    return random.pick<KvOperation>([
      operation,
      unconditionalTxn([operation]),
      { kind: "transaction", compare: [never], success: [], failure: [operation] },
    ]);
  });
  const answers = await Promise.all(
    operations.map((each) => tenant.call(operationRequest(each), each, server)),
  );
  const passed = operations.filter((_, n) => answers[n] instanceof ProtoFields);
  const points = model.statesFrom(index);
  // Skip the check if a call may have succeeded without being rate-limited. A member skips the rate limiter for a call
  // that it expects to be denied. That expectation can be wrong in three cases: the permissions change during the call,
  // the member gets the secret for tokens during the call, or an expired auth token becomes valid again, through a clock
  // jump or a frontend's proof of its use elsewhere.
  const isCharged = points.every(
    (point) =>
      expectedAuthVerdict(point, model.history, loginSession, passed.flatMap(permissionsForOperation)) ===
      "allowed",
  );
  const mayBeRenewed =
    loginSession !== null &&
    points.some(({ authState }) => authState.isEnabled) &&
    mayHaveExpired(loginSession, tenant.cluster);
  if (server.node !== node || !isCharged || mayLackSecret || mayBeRenewed || settings.clockDrift > 0) return;
  // Allow for refunds if there are several rate limits: when one limit refuses a call, the call returns the tokens that
  // it took from the others.
  const mayRefund = points.some(({ limits }) => limits.filter(isEnforcedRateLimit).length > 1);
  const seconds = (timeline.nowUs - beganUs) / 1e6 + (mayRefund ? RATE_CHECK_TOLERANCE_SECONDS : 0);
  const user = points.every(({ authState }) => authState.isEnabled) ? loginSession?.user : null;
  for (const limit of points[0].limits.filter(
    (each) => !each.isDryRun && model.currentState.limits.includes(each),
  )) {
    if (limit.scope === "user" ? limit.name !== user : !prefix.startsWith(limit.name)) continue;
    const { writesPerSecond, readsPerSecond = Infinity, writeBytesPerSecond = Infinity } = limit;
    const rate = isWrite ? (writesPerSecond ?? writeBytesPerSecond / VALUE_BYTES_PER_PUT) : readsPerSecond;
    check("Limits", passed.length <= 1 + rate * (seconds + BURST_ALLOWANCE_SECONDS), () => {
      return `${passed.length} calls pass ${serializeLimits([limit])} in ${seconds} s`;
    });
  }
}

/**
 * Checks a rate limit on read bytes: a second range read must wait until the token bucket has refilled by the size of
 * the first response (rule Q3).
 */
export async function checkReadBytesLimit(root: DirectToServerClient): Promise<void> {
  const { timeline, checks, settings } = root.cluster;
  const { model } = checks.stateMachineChecker;
  const server = root.pickServer();
  const [{ node }, beganUs] = [server, timeline.nowUs];
  const limit = model
    .statesFrom(node?.appliedIndex ?? 0)[0]
    .limits.find((each) => each.scope === "prefix" && each.readBytesPerSecond && !each.isDryRun);
  if (limit === undefined) return;
  const list = operationRequest(rangeOperationWithDefaults(prefixKeyRange("r/")));
  const [first, second] = [await root.call(list, {}, server), await root.call(list, {}, server)];
  if (
    !(first instanceof ProtoFields && second instanceof ProtoFields) ||
    server.node !== node ||
    !model.currentState.limits.includes(limit)
  )
    return;
  const seconds =
    ((timeline.nowUs - beganUs) / 1e6 + RATE_CHECK_TOLERANCE_SECONDS) * (1 + settings.clockDrift) +
    BURST_ALLOWANCE_SECONDS;
  check(
    "Limits",
    first.encoded.length <= seconds * (limit.readBytesPerSecond ?? 0),
    () => `a list of ${first.encoded.length} bytes does not count for ${serializeLimits([limit])}`,
  );
}

function isEnforcedRateLimit(limit: UsageLimit): boolean {
  return !limit.isDryRun && LIMIT_KINDS.some((measure) => !isQuota(measure) && limit[measure] !== undefined);
}

function serializeLimits(limits: readonly UsageLimit[]): string {
  return limits
    .map((limit) => JSON.stringify(limit, ["scope", "name", "isDryRun", ...LIMIT_KINDS]))
    .toSorted()
    .join();
}
