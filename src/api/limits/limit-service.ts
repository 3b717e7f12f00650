/** The Limits service of raft.proto. Like etcd's services, it reports errors as gRPC statuses. */
import type { Authenticator } from "../../auth/identity.ts";
import { elasticTimeout } from "../../net/grpc/client/round-trips.ts";
import type { GetRequiredPermissions } from "../../auth/rights.ts";
import { RaftKvError } from "../../base/errors.ts";
import {
  isSamePrefixOrUser,
  limitValidationError,
  MAX_USAGE_LIMIT_COUNT,
  LIMIT_KINDS,
  isQuota,
  type UsageLimit,
} from "../../engine/kv/limits.ts";
import type { Node } from "../../engine/node/node.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { sendUnaryRequest } from "../../net/grpc/client/unary-call.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import {
  LIST_LIMITS_RPC,
  type LimitChange,
  type LimitList,
  type LimitStatus,
  type LimitUsage,
} from "../../net/wire/limit-codec.ts";
import type { EtcdContext } from "../etcd/context.ts";
import type { Members } from "../members.ts";
import type { LimitViolationTracker } from "./limit-tally.ts";
import type { QuotaUsage } from "./quota-usage.ts";
import { RPC } from "../../net/methods.ts";
import { type ServedMethod, serveUnary } from "../calls/pipeline.ts";

/** The timeout for fetching another member's limit usage. A member that exceeds it is listed in `silentMembers`. */
const MEMBER_REPLY_TIMEOUT_MS = 1000;

const ROOT_PERMISSION_REQUIREMENT: GetRequiredPermissions = () => ["root"];

export interface UsageLimitServiceContext extends EtcdContext {
  readonly node: Pick<Node, "status">;
  readonly members: Pick<Members, "list" | "dialAddressOf">;
  readonly authenticator: Authenticator;
  readonly limitViolationTracker: LimitViolationTracker;
  readonly quotaUsage: QuotaUsage;
}

export function usageLimitService(context: UsageLimitServiceContext): readonly ServedMethod[] {
  return [
    serveUnary(context, RPC.Limits.SetLimit, (limit, call) => setLimit(context, limit, call)),
    serveUnary(context, RPC.Limits.RemoveLimit, (limit, call) => removeLimit(context, limit, call)),
    serveUnary(context, RPC.Limits.ListLimits, async ({ local }, call) => {
      await (local
        ? context.access.prepareSerializableRead(call, ROOT_PERMISSION_REQUIREMENT)
        : context.access.prepareLinearizableRead(call, ROOT_PERMISSION_REQUIREMENT));
      return local ? { limits: localLimitStatuses(context), silentMembers: [] } : listClusterLimits(context);
    }),
  ];
}

async function setLimit(
  { access, machine }: UsageLimitServiceContext,
  limit: UsageLimit,
  call: ServerCall,
): Promise<LimitChange> {
  const problem = limitValidationError(limit);
  if (problem !== null) throw new RaftKvError("invalidArgument", problem);
  const { limits } = machine.clusterInfo;
  const former = limits.find((each) => isSamePrefixOrUser(each, limit)) ?? null;
  if (former === null && limits.length >= MAX_USAGE_LIMIT_COUNT)
    throw new RaftKvError(
      "failedPrecondition",
      `a cluster has at most ${MAX_USAGE_LIMIT_COUNT} limits: remove one first`,
    );
  await access.write(call, { kind: "clusterInfo", change: { kind: "limit", limit } });
  return { former };
}

async function removeLimit(
  { access, machine }: UsageLimitServiceContext,
  { scope, name }: UsageLimit,
  call: ServerCall,
): Promise<LimitChange> {
  const subject = { scope, name };
  const former = machine.clusterInfo.limits.find((each) => isSamePrefixOrUser(each, subject)) ?? null;
  if (former !== null)
    await access.write(call, { kind: "clusterInfo", change: { kind: "noLimit", subject } });
  return { former };
}

function localLimitStatuses({
  machine,
  limitViolationTracker,
  quotaUsage,
}: UsageLimitServiceContext): readonly LimitStatus[] {
  return machine.clusterInfo.limits.map((limit) => ({
    limit,
    uses: LIMIT_KINDS.filter((measure) => limit[measure] !== undefined).map((measure) => ({
      measure,
      used:
        (isQuota(measure)
          ? quotaUsage.usageUnderPrefix(limit.name, measure)
          : limitViolationTracker.currentRateUsage(limit, measure)) ?? undefined,
      reached: limitViolationTracker.violationCount(limit, measure),
    })),
  }));
}

async function listClusterLimits(context: UsageLimitServiceContext): Promise<LimitList> {
  const { machine, members, node, authenticator } = context;
  const others =
    machine.clusterInfo.limits.length === 0 ? [] : members.list().filter(({ id }) => id !== node.status().id);
  const answers = await Promise.all(
    others.map((member) => fetchLimitStatuses(authenticator, members.dialAddressOf(member))),
  );
  const theirs = answers.flatMap((statuses) => statuses ?? []);
  const limits = localLimitStatuses(context).map(({ limit, uses }) => {
    const parts = theirs.filter((each) => isSamePrefixOrUser(each.limit, limit)).flatMap((each) => each.uses);
    return { limit, uses: uses.map((use) => parts.reduce(combineMemberUsage, use)) };
  });
  const silent = others.filter((_, at) => answers[at] === null);
  return {
    limits,
    silentMembers: silent.map(({ id, name }) => Buffer.from(name, "latin1").toString() || `${id}`),
  };
}

/**
 * Combines two members' usage. Usage of a rate is summed. Usage of a quota counts once, because all members store the
 * same keys.
 */
function combineMemberUsage(sum: LimitUsage, { measure, used, reached }: LimitUsage): LimitUsage {
  if (measure !== sum.measure) return sum;
  const isAdded = !isQuota(measure) && used !== undefined;
  return {
    measure,
    used: isAdded ? (sum.used ?? 0) + used : (sum.used ?? used),
    reached: sum.reached + reached,
  };
}

/** Fetches the limit usage of the member at `address`. Resolves to null if it does not answer. */
async function fetchLimitStatuses(
  authenticator: Authenticator,
  address: string,
): Promise<readonly LimitStatus[] | null> {
  const client = new RpcClient("KeyValueStore", address, authenticator.privilegedDialer);
  const request = frameMessage(LIST_LIMITS_RPC.requestSerialize({ local: true }));
  const answer = await new Promise<Buffer | null>((resolve) => {
    sendUnaryRequest(
      client.grpc,
      RPC.Limits.ListLimits.path,
      request,
      elasticTimeout(MEMBER_REPLY_TIMEOUT_MS),
      resolve,
    );
  });
  client.close();
  return answer === null ? null : LIST_LIMITS_RPC.responseDeserialize(answer).limits;
}
