/** The service KeyValueStore: calls from clients, frontends and the other servers of the cluster. */
import { holdsText, type ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { invalid } from "../../base/received.ts";
import type { Limits } from "../../base/config/config.ts";
import { parseUrl } from "../../base/config/peers.ts";
import { peerUrls } from "../../net/tls.ts";
import { ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import { reportedVersion, SUPPORTED_VERSION, tooOld } from "../../engine/kv/cluster-version.ts";
import type { Clock } from "../../engine/node/clock.ts";
import { parseKey, parsePut, parsePutMany } from "../../net/wire/arguments.ts";
import {
  appendEntriesFromWire,
  appendEntriesReplyToWire,
  readIndexFromWire,
  requestVoteFromWire,
  timeoutNowFromWire,
  timeoutNowReplyToWire,
} from "../../net/wire/codec.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import type {
  CallerRights,
  KeyValue,
  Outgoing,
  Recipient,
  PeerCheck,
  ServerStatus,
  StringArg,
  Usage,
} from "../../net/wire/wire.ts";
import { type Identity, sharedIdentity } from "../../engine/storage/storage.ts";
import { probe } from "../../net/probe.ts";
import type { ServerHealth } from "../../client/problems.ts";
import { isDescription, type Members } from "../members.ts";
import { acceptsOnlyTls } from "../../net/tls.ts";
import { isBetweenServers, pathsWhere } from "../../net/methods.ts";
import { reading, type Rights } from "../../auth/rights.ts";
import { UNCLAIMED_BYTES } from "../etcd/kv/answer-size.ts";
import type { Addresses } from "../../client/addresses.ts";
import { membershipHandlers } from "./membership-service.ts";
import { writeAsLeader, type WriteContext } from "./native-write.ts";
import type { OpenSnapshots } from "./open-snapshots.ts";
import { notLeader, otherLeader, readRefusal, type Refusal } from "./refusal.ts";
import { snapshotHandlers } from "./snapshot-service.ts";
import { leaderReplyToWire } from "../../routing/grpc-link.ts";
import type { LeaderDesk } from "../../routing/leader-desk.ts";

export interface ServiceContext extends WriteContext {
  readonly desk: LeaderDesk;
  readonly members: Members;
  readonly rights: Rights;
  readonly snapshots: OpenSnapshots;
  readonly identity: Identity;
  readonly addresses: Addresses;
  readonly limits: Limits;
  readonly clock: Clock;
  readonly version: string;
  readonly health: () => ServerHealth;
  readonly usage: () => Usage | null;
  /** Reads nothing from the disk. 0 for a missing key. */
  readonly valueLength: (key: ByteString) => number;
  readonly rightsOf: (call: CallContext) => CallerRights;
  readonly onTooOld: (call: CallContext, why: string) => void;
  readonly checkPeer: (call: CallContext) => PeerCheck;
}

/** Calls that check the rights of their caller themselves, when this server knows the latest ones. */
export const CHECKED_LATER = pathsWhere(({ checkedLater }) => checkedLater === true);

/** Returns the service without the calls between servers. */
export function clientCalls(service: Handlers<"KeyValueStore">): Handlers<"KeyValueStore"> {
  const kept = Object.entries(service).filter(([name]) => !isBetweenServers(`/raft.KeyValueStore/${name}`));
  return Object.fromEntries(kept) as Handlers<"KeyValueStore">;
}

export function keyValueService(context: ServiceContext): Handlers<"KeyValueStore"> {
  const { node, rights, identity, limits } = context;
  return {
    ping: async () => ({ success: true }),

    GetState: async () => {
      const { currentTerm, role, commitIndex } = node.status();
      return {
        term: currentTerm,
        isLeader: role === "leader",
        commitIndex,
        lastApplied: node.appliedIndex,
      };
    },

    Get: (request, call) => getValue(context, request, call),

    Put: (request, call) => writeAsLeader(context, call, () => parsePut(request, limits)),

    PutMany: (request, call) => writeAsLeader(context, call, () => parsePutMany(request, limits)),

    AppendEntries: async (args) => {
      checkRecipient(identity, args);
      const reply = await node.handleRequest(appendEntriesFromWire(args));
      if (reply.kind !== "appendEntriesReply") throw new TypeError(`AppendEntries answered by ${reply.kind}`);
      return appendEntriesReplyToWire(reply);
    },

    RequestVote: async (args) => {
      checkRecipient(identity, args);
      const reply = await node.handleRequest(requestVoteFromWire(args));
      if (reply.kind !== "requestVoteReply") throw new TypeError(`RequestVote answered by ${reply.kind}`);
      return { term: reply.term, voteGranted: reply.voteGranted };
    },

    ReadIndex: async (args, call) => {
      checkRecipient(identity, args);
      // Servers name their cluster. Release 0.1 checks no version when it joins, but it cannot join without this call.
      const refusal =
        args.clusterId === ""
          ? null
          : tooOld(node.clusterVersion, reportedVersion(args.supportedVersion), "a server");
      if (refusal !== null) {
        context.onTooOld(call, refusal.message);
        return { error: refusal.message, code: "FAILED_PRECONDITION" };
      }
      const reply = await node.handleRequest(readIndexFromWire(args));
      if (reply.kind !== "readIndexReply") throw new TypeError(`ReadIndex answered by ${reply.kind}`);
      if (reply.readIndex === null) return notLeader(otherLeader(node));
      return { index: reply.readIndex, indexTerm: reply.indexTerm ?? 0 };
    },

    TimeoutNow: async (args) => {
      checkRecipient(identity, args);
      const reply = await node.handleRequest(timeoutNowFromWire(args));
      if (reply.kind !== "timeoutNowReply") throw new TypeError(`TimeoutNow answered by ${reply.kind}`);
      return timeoutNowReplyToWire(reply);
    },

    HashState: async (args) => {
      checkRecipient(identity, args);
      const reply = await node.handleRequest({ kind: "hashState", index: args.index, round: args.round });
      if (reply.kind !== "hashStateReply") throw new TypeError(`HashState answered by ${reply.kind}`);
      return { hash: reply.hash, isPast: reply.isPast };
    },

    Forward: async (args) => {
      checkRecipient(identity, args);
      return leaderReplyToWire(await new Promise((reply) => context.desk.forwarded(args, reply)));
    },

    AskLeader: async (args) => {
      checkRecipient(identity, args);
      return leaderReplyToWire(await context.desk.answer(args));
    },

    Bootstrap: async () => {
      throw new RaftKvError("failedPrecondition", `this server belongs to cluster ${identity.clusterId}`);
    },

    Publish: async ({ clusterId, id, name, clientUrls, peerUrl }) => {
      checkRecipient(identity, { clusterId });
      const url = parseUrl(peerUrl);
      if (url !== null) {
        peerUrls()?.reported(id, url);
        return {};
      }
      if (!isDescription({ name, clientUrls })) throw invalid("the name or a client URL is not valid");
      await context.members.publish(id, { name, clientUrls });
      return {};
    },

    Status: async () => serverStatus(context),

    WhoAmI: async (_, call) => context.rightsOf(call),

    CheckPeer: async (_, call) => context.checkPeer(call),

    ...membershipHandlers({ ...context, probe }),

    ...snapshotHandlers(node, context.snapshots, rights, (args) => checkRecipient(identity, args)),
  };
}

export function serverStatus({
  node,
  identity,
  addresses,
  members,
  version,
  health,
  usage,
}: ServiceContext): Partial<ServerStatus> {
  const { role, currentTerm, commitIndex, lastLogIndex, ...more } = node.status();
  return {
    ...health(),
    clusterId: identity.clusterId,
    role,
    term: currentTerm,
    commitIndex,
    lastApplied: node.appliedIndex,
    lastLogIndex,
    keys: node.keyCount,
    pid: process.pid,
    version,
    clusterVersion: node.clusterVersion,
    supportedVersion: SUPPORTED_VERSION,
    snapshotIndex: more.snapshotIndex,
    firstLogIndex: more.firstLogIndex,
    members: more.configuration.map((member) => ({ ...member, address: addresses.advertised(member) })),
    configurationIndex: more.configurationIndex,
    usage: usage(),
    unstarted: members.unstarted(),
    ...sharedIdentity(identity),
    names: members.list().map(({ id, name }) => ({ id, name: Buffer.from(name, "latin1").toString() })),
  };
}

export async function getValue(
  { node, rights, limits, valueLength }: ServiceContext,
  request: StringArg,
  call: CallContext,
): Promise<Outgoing<KeyValue>> {
  // Answers have this copy. `request.arg` would keep the whole request until the client reads.
  const key = parseKey(request.arg, limits);
  // Without TLS, local reads always work, as clients of the original API expect.
  if (request.consistency === "LINEARIZABLE" || (rights.isCatchingUp && acceptsOnlyTls())) {
    const refusal = readRefusal(await node.read());
    if (refusal !== null) return { key, ...refusal };
  }
  const bytes = valueLength(key);
  if (
    bytes > UNCLAIMED_BYTES &&
    call instanceof ServerCall &&
    !call.reserveAnswer(bytes, request.arg.length)
  ) {
    await call.roomForAnswer(0);
    if (call.isOver) return { key, error: "the call was cancelled", code: "UNAVAILABLE" };
  }
  const denial = denialOf(() => rights.check(call, () => reading([key])));
  if (denial !== null) return { key, ...denial };
  const value = node.get(key);
  // The value may have grown while the call waited.
  if (call instanceof ServerCall && (value?.length ?? 0) > Math.max(bytes, UNCLAIMED_BYTES))
    call.reserveAnswer(value?.length ?? 0, request.arg.length);
  if (value !== undefined && !holdsText(value)) {
    const error = "the value is not UTF-8 text; clients of etcd can read it";
    return { key, error, code: "FAILED_PRECONDITION" };
  }
  return { key, value: value ?? "", found: value !== undefined };
}

/** Returns the refusal for a caller that lacks a right; null if `check` does not throw. */
function denialOf(check: () => void): Refusal | null {
  try {
    check();
    return null;
  } catch (error) {
    if (error instanceof GrpcError) return { error: error.message, code: "PERMISSION_DENIED" };
    throw error;
  }
}

/**
 * Refuses messages for another cluster or server. Two members may have two names of one address, and the sender would count this
 * server twice for a majority. Clients that know only the original contract name no recipient.
 */
function checkRecipient(identity: Identity, { clusterId, to }: Recipient): void {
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
