/** The calls of the service KeyValueStore that only members make. */
import type { Authenticator } from "../../auth/identity.ts";
import { RaftKvError } from "../../base/errors.ts";
import { invalidArgumentError } from "../../base/received.ts";
import { parseUrl } from "../../base/config/peers.ts";
import { MIN_SERVING_CLUSTER_VERSION } from "../../engine/kv/cluster-version.ts";
import type { Node } from "../../engine/node/node.ts";
import {
  appendEntriesRequestFromWire,
  appendEntriesReplyToWire,
  readIndexRequestFromWire,
  requestVoteFromWire,
  timeoutNowRequestFromWire,
} from "../../net/wire/codec.ts";
import { chunkFromWire } from "../../net/wire/snapshot-codec.ts";
import type { PeerCheck, Recipient, ClaimArgs } from "../../net/wire/wire.ts";
import { leaderReplyToWire, leaderOnlyRequestFromWire } from "../../routing/writes/grpc-link.ts";
import type { ForwardHandler } from "../../routing/writes/forward-handler.ts";
import { hasValidNameAndUrls, type Members } from "../members.ts";
import { notLeaderRefusal, leaderIdUnlessSelf, refusalForMemberChange } from "../native/refusal.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import { admitJoiningServer, type MemberAdmissionContext } from "./admission.ts";
import { listMemberAtNewUrl } from "./member-move.ts";
import { OldSenderCheck } from "./old-senders.ts";
import { tellProcessItBelongsToCluster } from "./peer-check.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";

export interface PeerContext extends MemberAdmissionContext {
  readonly node: Node;
  readonly forwardHandler: ForwardHandler;
  readonly members: Members;
  readonly identity: ServerIdentity;
  readonly authenticator: Authenticator;
  readonly addresses: MemberAddressBook;
  /** Handles the Claim RPC, by which a cluster tells this process: "your address is in my member list". */
  readonly onClaimedAsClusterMember: (claim: ClaimArgs, sender: string) => Promise<void>;
  /** Called before a Raft message is refused because it is meant for a member of another cluster. */
  readonly onCalledByOtherCluster: (clusterId: string) => void;
  readonly readFile: Handlers<"KeyValueStore">["ReadFile"];
  readonly checkPeer: (call: CallContext) => PeerCheck;
}

type PeerMethod =
  | "AppendEntries"
  | "RequestVote"
  | "ReadIndex"
  | "TimeoutNow"
  | "HashState"
  | "FetchValues"
  | "Forward"
  | "AskLeader"
  | "Bootstrap"
  | "Restore"
  | "ReadFile"
  | "Reincarnate"
  | "Admit"
  | "Claim"
  | "Publish"
  | "Announce"
  | "InstallSnapshot"
  | "CheckPeer";

export function peerHandlers(context: PeerContext): Pick<Handlers<"KeyValueStore">, PeerMethod> {
  const { node, identity } = context;
  const senders = new OldSenderCheck(context);
  return {
    AppendEntries: async (args, call) => {
      if (args.clusterId !== identity.clusterId) context.onCalledByOtherCluster(args.clusterId);
      checkRecipient(identity, args);
      if (senders.mayBeOld) await senders.refuseIfOld(args.leaderId, call.connection);
      const reply = await node.handleRequest(appendEntriesRequestFromWire(args));
      if (reply.kind !== "appendEntriesReply") throw new TypeError(`AppendEntries answered by ${reply.kind}`);
      return appendEntriesReplyToWire(reply);
    },

    RequestVote: async (args, call) => {
      if (args.clusterId !== identity.clusterId) context.onCalledByOtherCluster(args.clusterId);
      checkRecipient(identity, args);
      if (senders.mayBeOld) await senders.refuseIfOld(args.candidateId, call.connection);
      const reply = await node.handleRequest(requestVoteFromWire(args));
      if (reply.kind !== "requestVoteReply") throw new TypeError(`RequestVote answered by ${reply.kind}`);
      const { term, voteGranted, timeOfDayMs, isRewound } = reply;
      return { term, voteGranted, timeOfDayMs, isRewound };
    },

    ReadIndex: async (args) => {
      checkRecipient(identity, args);
      const reply = await node.handleRequest(readIndexRequestFromWire(args));
      if (reply.kind !== "readIndexReply") throw new TypeError(`ReadIndex answered by ${reply.kind}`);
      if (reply.readIndex === null) return notLeaderRefusal(leaderIdUnlessSelf(node));
      return {
        index: reply.readIndex,
        indexTerm: reply.indexTerm ?? 0,
        appliedIndex: reply.appliedIndex ?? 0,
      };
    },

    TimeoutNow: async (args, call) => {
      checkRecipient(identity, args);
      if (senders.mayBeOld) await senders.refuseIfOld(args.leaderId, call.connection);
      const reply = await node.handleRequest(timeoutNowRequestFromWire(args));
      if (reply.kind !== "timeoutNowReply") throw new TypeError(`TimeoutNow answered by ${reply.kind}`);
      return reply;
    },

    HashState: async (args) => {
      checkRecipient(identity, args);
      const reply = await node.handleRequest({ kind: "hashState", index: args.index, round: args.round });
      if (reply.kind !== "hashStateReply") throw new TypeError(`HashState answered by ${reply.kind}`);
      return { hash: reply.hash, isPast: reply.isPast };
    },

    FetchValues: async (args) => {
      checkRecipient(identity, args);
      const values = args.values.map((name) => ({ ...name, key: name.key.toString("latin1") }));
      const reply = await node.handleRequest({ kind: "fetchValues", values });
      if (reply.kind !== "fetchValuesReply") throw new TypeError(`FetchValues answered by ${reply.kind}`);
      return reply;
    },

    Forward: async (args) => {
      checkRecipient(identity, args);
      return leaderReplyToWire(
        await new Promise((reply) => context.forwardHandler.proposeForwarded(args, reply)),
      );
    },

    AskLeader: async (args) => {
      checkRecipient(identity, args);
      return leaderReplyToWire(await context.forwardHandler.handleAskLeader(leaderOnlyRequestFromWire(args)));
    },

    Bootstrap: async () => {
      throw new RaftKvError("failedPrecondition", `this server belongs to cluster ${identity.clusterId}`);
    },

    Restore: async () => {
      throw new RaftKvError("failedPrecondition", `this server belongs to cluster ${identity.clusterId}`);
    },

    ReadFile: context.readFile,

    Reincarnate: async ({ clusterId, id }) => {
      checkRecipient(identity, { clusterId });
      if (clusterId === "") throw invalidArgumentError("the request names no cluster");
      if (node.clusterVersion < MIN_SERVING_CLUSTER_VERSION)
        throw new RaftKvError("failedPrecondition", "the cluster is being upgraded: try again");
      await requireMemberReachable(context, id);
      const outcome = node.changeConfiguration({ kind: "reincarnate", id });
      // The reply must describe the new configuration entry. A configuration takes effect when it is appended, so
      // `status()` already shows it. After the `await`, the status may have changed again.
      const { configuration: members, configurationIndex: index, currentTerm: term } = node.status();
      const refusal = refusalForMemberChange(id, await outcome);
      if (refusal !== null) throw new RaftKvError("failedPrecondition", refusal.error);
      return { index, term, members };
    },

    Admit: async ({ clusterId, ...applicant }, call) => {
      checkRecipient(identity, { clusterId });
      if (clusterId === "") throw invalidArgumentError("the request names no cluster");
      await admitJoiningServer(context, applicant, call);
      return {};
    },

    Claim: async (claim, call) => {
      if (claim.clusterId === "") throw invalidArgumentError("the request names no cluster");
      await context.onClaimedAsClusterMember(claim, context.authenticator.clientAddressOf(call));
      return {};
    },

    Publish: async ({ clusterId, id, name, clientUrls, peerUrl, hasMoved }) => {
      checkRecipient(identity, { clusterId });
      const url = parseUrl(peerUrl);
      if (url !== null) {
        if (id !== identity.serverId) context.authenticator.dialer.urls?.recordReportedUrl(id, url);
        if (hasMoved) await listMemberAtNewUrl(context, id, peerUrl);
        return {};
      }
      if (!hasValidNameAndUrls({ name, clientUrls }))
        throw invalidArgumentError("the name or a client URL is not valid");
      await context.members.recordAttributesOrPromoteLearner(id, { name, clientUrls });
      return {};
    },

    Announce: async ({ clusterId, id }, call) => {
      checkRecipient(identity, { clusterId });
      const ip = call.connection.remoteAddress;
      if (ip) context.authenticator.dialer.network.peers.recordFallbackIp({ clusterId, id }, ip);
      return {};
    },

    InstallSnapshot: async (args, call) => {
      checkRecipient(identity, args);
      if (senders.mayBeOld) await senders.refuseIfOld(args.leaderId, call.connection);
      const reply = await node.handleRequest(chunkFromWire(args));
      if (reply.kind !== "snapshotChunkReply")
        throw new TypeError(`InstallSnapshot answered by ${reply.kind}`);
      return reply;
    },

    CheckPeer: async (_, call) => context.checkPeer(call),
  };
}

/**
 * Rejects unless a process responds at the member's configured address. Without this check, a clone at another address
 * could rejoin while the real member is merely down. That would invalidate the real member's files.
 */
async function requireMemberReachable(
  { node, identity, ...caller }: PeerContext,
  id: MemberId,
): Promise<void> {
  const { configuration } = node.status();
  const member = findMemberById(configuration, id);
  if (
    member === null ||
    (await tellProcessItBelongsToCluster(caller, identity.clusterId, configuration, member))
  )
    return;
  const address = caller.addresses.advertisedAddress(member);
  throw new RaftKvError(
    "failedPrecondition",
    `the leader cannot reach server ${id} at ${address}, its listed address`,
  );
}

/**
 * Rejects messages meant for another cluster or server. If two members' addresses resolve to this server, the sender
 * would otherwise count it twice in a quorum. Messages that name no recipient are accepted, for older clients.
 */
export function checkRecipient(
  identity: Pick<ServerIdentity, "clusterId" | "serverId">,
  { clusterId, to }: Recipient,
): void {
  if (clusterId !== "" && clusterId !== identity.clusterId) {
    throw new RaftKvError(
      "failedPrecondition",
      `this server belongs to cluster ${identity.clusterId}, not ${clusterId}`,
    );
  }
  if (to !== undefined && to !== identity.serverId) {
    throw new RaftKvError("failedPrecondition", `this is server ${identity.serverId}, not server ${to}`);
  }
}
