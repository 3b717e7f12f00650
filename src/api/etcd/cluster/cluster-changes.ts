/** etcd's calls that change the membership or move the leadership. They are all executed by the leader. */
import type { Authenticator } from "../../../auth/identity.ts";
import { RaftKvError } from "../../../base/errors.ts";
import type { MemberAttributes } from "../../../engine/kv/cluster-info.ts";
import { pause } from "../../../base/clock.ts";
import type { MembershipChangeRefusal, ConfigurationChange } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { askStatus } from "../../../net/probe.ts";
import { commitMembershipChange } from "../../configuration-change.ts";
import { peerAddressOf, UNSTARTED_MEMBER_ATTRIBUTES } from "../../members.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import { toEtcdMembers, type ClusterContext } from "./cluster-service.ts";
import {
  encodeFields,
  fieldDecoder,
  messageDecoder,
  type OutgoingEtcdMessage,
} from "../../../net/wire/etcd-codec.ts";
import { etcdError, type EtcdErrorText } from "../../../net/wire/etcd-errors.ts";
import type { LeaderOnlyRequestHandler } from "../../../routing/writes/forward-handler.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";
import type { ByteString } from "../../../base/byte-string.ts";

/** The timeout for probing a peer address. A busy server must have time to reply, but etcdctl waits only 5 s in total. */
const PEER_STATUS_TIMEOUT_MS = 2000;
const PROBE_PAUSE_MS = 300;
/**
 * How many times an address is probed before it counts as occupied. It may belong to a member that has just been
 * removed, and such a member needs about a second to stop.
 */
const MAX_ADDRESS_PROBES = 8;
const MAX_PEER_URLS = 16;

/** The MoveLeader response. etcd sends it without a header. */
const EMPTY_RESPONSE = Buffer.alloc(0);

interface MembershipChangeContext extends ClusterContext {
  readonly authenticator: Authenticator;
  readonly deadlineMs: number;
  readonly author: ByteString;
}

/** Makes a change at the leader. Resolves to the fields of the response, and rejects with GrpcError. */
type MemberChangeHandler = (
  context: MembershipChangeContext,
  request: Buffer,
) => Promise<OutgoingEtcdMessage<"MemberAddResponse">>;

export function clusterChangeMethods(
  context: Omit<MembershipChangeContext, "deadlineMs" | "author">,
): readonly ServedMethod[] {
  const { node, access, headerEncoder, clock } = context;

  const change = (name: keyof typeof RPC.Cluster, make: MemberChangeHandler): ServedMethod => {
    const { path } = RPC.Cluster[name];
    const answerer: LeaderOnlyRequestHandler = async (request, timeoutMs, author) => {
      const deadlineMs = clock.nowMs() + timeoutMs;
      const fields = context.members.runExclusive(() => {
        if (clock.nowMs() >= deadlineMs) throw etcdError("request timed out");
        return make({ ...context, deadlineMs, author }, request);
      });
      return encodeFields(`${name}Response`, await fields);
    };
    const ask = access.registerHandlerToRunOnLeader(path, answerer, { isChange: true });
    const serve: Handler = async (_, call, request) => {
      const fields = await ask(call, request, NO_PERMISSIONS_REQUIRED);
      return Buffer.concat([headerEncoder.encodeHeaderField(0), fields]);
    };
    return serveUnary<unknown>(context, RPC.Cluster[name], serve);
  };

  const transfer: LeaderOnlyRequestHandler = async (request, _, author) => {
    const target = decodeWithinLimits(request, fieldDecoder("MoveLeaderRequest", "targetID"));
    const to = fromEtcdMemberIdOrThrow(context, target, "bad leader transferee");
    const outcome = await context.audit.runChangeAttributedTo({ kind: "transfer" }, author, () =>
      node.transferLeadership(to),
    );
    if (outcome.kind === "done") return EMPTY_RESPONSE;
    if (outcome.kind === "refused" && outcome.why === "self") {
      if (await node.confirmLeadership().majorityAcknowledged) return EMPTY_RESPONSE;
      throw etcdError("request timed out");
    }
    throw etcdError(outcome.kind === "refused" ? "bad leader transferee" : "request timed out");
  };
  const askToTransfer = access.registerHandlerToRunOnLeader(RPC.Maintenance.MoveLeader.path, transfer, {
    isChange: true,
    confirmsLeadership: false,
  });
  const moveLeader: Handler = (_, call, request) => askToTransfer(call, request, NO_PERMISSIONS_REQUIRED);

  return [
    change("MemberAdd", addMember),
    change("MemberUpdate", updateMember),
    change("MemberPromote", promoteMember),
    change("MemberRemove", removeMember),
    serveUnary(context, RPC.Maintenance.MoveLeader, moveLeader),
  ];
}

const addMember: MemberChangeHandler = async (context, request) => {
  const { peerURLs: peerUrls, isLearner } = decodeWithinLimits(request, messageDecoder("MemberAddRequest"));
  const address = requirePeerAddress(peerUrls);
  const learners = context.members.list().filter((member) => member.isLearner);
  if (isLearner && learners.length >= context.maxLearners) throw etcdError(ETCD_ERROR_BY_REFUSAL.tooMany);
  const id = context.members.unusedId();
  await requireFreeAddress(context, id, address);
  await backfillPeerUrlsIfSchemesDiffer(context, peerUrls);
  await commitMemberAttributes(context, id, { ...UNSTARTED_MEMBER_ATTRIBUTES, peerUrls, isLearner });
  await commitChangeOrThrow(context, { kind: "add", id, address });
  const added = context.members.list().filter((member) => member.id === id);
  return { member: toEtcdMembers(context.members, added)[0], members: toEtcdMembers(context.members) };
};

const updateMember: MemberChangeHandler = async (context, request) => {
  const { ID, peerURLs: peerUrls } = decodeWithinLimits(request, messageDecoder("MemberUpdateRequest"));
  const id = fromEtcdMemberIdOrThrow(context, ID);
  const address = requirePeerAddress(peerUrls);
  const member = context.members.list().find((each) => each.id === id);
  if (member === undefined) throw etcdError("member not found");
  await backfillPeerUrlsIfSchemesDiffer(context, peerUrls);
  if (member.address !== address) {
    await requireFreeAddress(context, id, address);
    await commitChangeOrThrow(context, { kind: "move", id, address });
  }
  // Passing an author produces an audit event. Omit the author if the address has changed, because the "move" above has
  // already produced that event.
  await commitMemberAttributes(
    context,
    id,
    { peerUrls },
    member.address === address ? context.author : undefined,
  );
  return { members: toEtcdMembers(context.members) };
};

const promoteMember: MemberChangeHandler = async (context, request) => {
  const id = fromEtcdMemberIdOrThrow(
    context,
    decodeWithinLimits(request, fieldDecoder("MemberPromoteRequest", "ID")),
  );
  if (context.members.listUnstarted().some((member) => member.id === id))
    throw etcdError(ETCD_ERROR_BY_REFUSAL.notCaughtUp);
  await commitChangeOrThrow(context, { kind: "promote", id });
  return { members: toEtcdMembers(context.members) };
};

const removeMember: MemberChangeHandler = async (context, request) => {
  const id = fromEtcdMemberIdOrThrow(
    context,
    decodeWithinLimits(request, fieldDecoder("MemberRemoveRequest", "ID")),
  );
  await commitChangeOrThrow(context, { kind: "remove", id });
  return { members: toEtcdMembers(context.members) };
};

/** Converts an etcd member id to a server id. Throws GrpcError if no member has that id. */
function fromEtcdMemberIdOrThrow(
  { members }: ClusterContext,
  memberId: bigint,
  ifUnknown: EtcdErrorText = "member not found",
): MemberId {
  const id = members.fromEtcdMemberId(memberId);
  if (id === null) throw etcdError(ifUnknown);
  return id;
}

async function commitChangeOrThrow(
  context: MembershipChangeContext,
  change: ConfigurationChange,
): Promise<void> {
  const outcome = await commitMembershipChange(context, change, context.deadlineMs);
  if (outcome.kind === "refused") throw etcdError(ETCD_ERROR_BY_REFUSAL[outcome.why]);
  if (outcome.kind !== "done") throw etcdError("request timed out");
}

async function commitMemberAttributes(
  { node }: MembershipChangeContext,
  id: MemberId,
  attributes: Partial<MemberAttributes>,
  author?: ByteString,
): Promise<void> {
  const change = { kind: "member", id, attributes } as const;
  const outcome = await node.execute({ kind: "clusterInfo", change, author, request: null, routed: null });
  if (outcome.kind !== "done") throw etcdError("request timed out");
}

/**
 * Earlier releases did not store every member's peer URLs. For a member without stored URLs, this server infers the
 * scheme (http or https) from its own flags. That works only while all members use one scheme. So if `newUrls` would
 * mix the schemes, this function stores the inferred URLs first.
 */
async function backfillPeerUrlsIfSchemesDiffer(
  context: MembershipChangeContext,
  newUrls: readonly string[],
): Promise<void> {
  const members = context.members.membersLackingRecordedPeerUrls();
  const urls = [...newUrls, ...members.flatMap(({ peerUrls }) => peerUrls)];
  if (new Set(urls.map((url) => url.split(":", 1)[0])).size === 1) return;
  await Promise.all(members.map(({ id, peerUrls }) => commitMemberAttributes(context, id, { peerUrls })));
}

/**
 * Rejects if another server of this cluster occupies the address, because server `id` would be unreachable there.
 * Probing the address also detects a member that is listed under another host name, or a removed member that is still
 * running.
 */
async function requireFreeAddress(
  { members, clusterId, clock, authenticator }: MembershipChangeContext,
  id: MemberId,
  address: string,
): Promise<void> {
  const isListed = members.list().some((member) => member.address === address);
  if (isListed) throw etcdError(ETCD_ERROR_BY_REFUSAL.addressTaken);
  for (let probes = 0; probes < MAX_ADDRESS_PROBES; probes++) {
    const status = await askStatus(authenticator.dialer, address, PEER_STATUS_TIMEOUT_MS);
    if (status instanceof RaftKvError || status.clusterId !== clusterId || status.id === id) return;
    await pause(clock, PROBE_PAUSE_MS);
  }
  throw etcdError(ETCD_ERROR_BY_REFUSAL.addressTaken);
}

function requirePeerAddress(peerUrls: readonly string[]): string {
  const address = peerUrls.length > MAX_PEER_URLS ? null : peerAddressOf(peerUrls);
  if (address === null) throw etcdError("given member URLs are invalid");
  return address;
}

const ETCD_ERROR_BY_REFUSAL: Readonly<Record<MembershipChangeRefusal, EtcdErrorText>> = {
  notReady: "unhealthy cluster",
  inProgress: "unhealthy cluster",
  transferring: "unhealthy cluster",
  member: "member ID already exist",
  addressTaken: "Peer URLs already exists",
  tooMany: "too many learner members in cluster",
  unknownMember: "member not found",
  voter: "can only promote a learner member",
  notCaughtUp: "can only promote a learner member which is in sync with leader",
  lastVoter: "re-configuration failed due to not enough started members",
  noQuorum: "re-configuration failed due to not enough started members",
};
