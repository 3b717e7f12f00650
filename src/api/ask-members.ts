/** Collects per-member data by calling every member with the original caller's identity. No leader is needed. */
import { RaftKvError, describeError, raftKvErrorOrRethrow } from "../base/errors.ts";
import { elasticTimeout } from "../net/grpc/client/round-trips.ts";
import type { CallContext } from "./rpc-server.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import type { ServerIdentity } from "../engine/storage/identity.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import type { Recipient } from "../net/wire/wire.ts";
import type { ServiceName } from "../net/wire/definition.ts";
import type { CurrentCluster } from "../routing/calls/current-cluster.ts";
import { callMemberOnBehalfOfClient } from "./call-as-client.ts";

/** The timeout for a near member's reply. A member that exceeds it is listed with an error. */
const MEMBER_REPLY_TIMEOUT_MS = 1500;

export interface AskMembersRequest<Reply> {
  readonly currentCluster: CurrentCluster;
  readonly incomingCall: CallContext;
  readonly method: readonly [ServiceName, string];
  /** The request. If it has `to`, only that member is called. */
  readonly args: Recipient;
  /**
   * The member that this process runs, or null in a frontend. Its reply comes from `read` instead of an RPC. `read` may
   * throw RaftKvError.
   */
  readonly localMember: {
    readonly identity: Pick<ServerIdentity, "clusterId" | "serverId">;
    readonly read: () => Reply;
  } | null;
  readonly timeoutMs?: number;
}

export interface MemberAnswer<Reply> {
  readonly id: MemberId;
  readonly reply: Reply | null;
  /** The reason why the member gave no reply, or "" if it replied. */
  readonly error: string;
}

/**
 * If `args.to` is set, calls only that member. If it is not set, calls all members and merges their replies. Rejects
 * with GrpcError or RaftKvError.
 */
export async function askMembers<Reply>(
  request: AskMembersRequest<Reply>,
  merge: (answers: readonly MemberAnswer<Reply>[]) => Reply,
): Promise<Reply> {
  const { currentCluster, args, localMember } = request;
  if (args.to !== undefined && localMember !== null) {
    const { serverId, clusterId } = localMember.identity;
    if (args.to === serverId && (args.clusterId === "" || args.clusterId === clusterId))
      return localMember.read();
    const what = `this is member ${serverId} of cluster ${clusterId}`;
    throw new RaftKvError("failedPrecondition", `another member was asked for: ${what}`);
  }
  const connection =
    currentCluster.connection ?? (await currentCluster.requireConnection(request.incomingCall.remainingMs));
  if (args.to !== undefined) return askOneMember(request, args);
  const { clusterId, members } = connection.cluster;
  const answers = members.map(async ({ id }): Promise<MemberAnswer<Reply>> => {
    try {
      const isOwn = id === localMember?.identity.serverId;
      return {
        id,
        reply: isOwn ? localMember.read() : await askOneMember(request, { ...args, clusterId, to: id }),
        error: "",
      };
    } catch (error) {
      // A frontend relies on the members to check permissions. A lagging member may not know yet that authentication is
      // enabled, and answer any caller. So a refusal by one member fails the whole call.
      if (localMember === null && isAuthError(error)) throw error;
      return {
        id,
        reply: null,
        error: memberErrorText(error instanceof GrpcError ? error : raftKvErrorOrRethrow(error)),
      };
    }
  });
  return merge(await Promise.all(answers));
}

async function askOneMember<Reply>(request: AskMembersRequest<Reply>, args: Recipient): Promise<Reply> {
  const { currentCluster, incomingCall, method, timeoutMs = MEMBER_REPLY_TIMEOUT_MS } = request;
  const client = currentCluster.connection?.clientForMember(args.to ?? -1) ?? null;
  if (client === null) throw new RaftKvError("invalidArgument", `there is no member ${args.to}`);
  const timeout = elasticTimeout(timeoutMs, Math.max(1, 0.8 * (incomingCall.remainingMs ?? Infinity)));
  return (await callMemberOnBehalfOfClient(
    { authenticator: currentCluster.authenticator, call: incomingCall, timeout },
    client,
    method,
    args,
  )) as Reply;
}

function isAuthError(error: unknown): boolean {
  const refusals: readonly number[] = [STATUS.permissionDenied, STATUS.unauthenticated];
  return error instanceof GrpcError && refusals.includes(error.status);
}

function memberErrorText(error: Error): string {
  const status = error instanceof GrpcError ? error.status : null;
  return status === STATUS.deadlineExceeded ? "it did not answer in time" : describeError(error);
}
