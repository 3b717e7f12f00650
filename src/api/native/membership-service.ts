/**
 * Membership changes and leadership transfer (dissertation §3.10 and chapter 4). Only the leader accepts them.
 *
 * AddMember adds a server in three steps, so that it does not slow down commits while it catches up:
 *   1. Check that the server responds at its address and waits to join this cluster.
 *   2. Add it as a non-voter, which receives the log.
 *   3. When it has caught up, promote it to a voter.
 * Every call is answered before its caller's deadline. If step 3 was not reached by then, the server stays a non-voter.
 */
import { RaftKvError } from "../../base/errors.ts";
import { ADDRESS_SYNTAX_HINT, parseAddress } from "../../base/config/peers.ts";
import { MAX_SERVER_ID } from "../../base/config/value-reader.ts";
import { clusterVersionOrDefault, programTooOldError } from "../../engine/kv/cluster-version.ts";
import { pause, type Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import {
  MAX_MEMBERS,
  findMemberById,
  type ConfigurationChange,
  incarnationField,
} from "../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import { invalidArgumentError } from "../../base/received.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import type { AddMemberArgs, GenericResponse, TransferArgs } from "../../net/wire/wire.ts";
import type { MemberProbeResult } from "../../net/probe.ts";
import { commitMembershipChange } from "../configuration-change.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import {
  refusalForMemberChange,
  notLeaderRefusal,
  toMembershipChangeRefusal,
  refusalForLeaderTransfer,
  type Refusal,
} from "./refusal.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";
import type { ClientActionAuditor } from "../journal/audit.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { Authorizer } from "../../auth/rights.ts";
import { connectFailureAdvice } from "../../health/connections.ts";

export interface MembershipContext {
  readonly node: Pick<
    Node,
    "status" | "clusterVersion" | "execute" | "changeConfiguration" | "transferLeadership"
  >;
  readonly identity: ServerIdentity;
  readonly addresses: MemberAddressBook;
  readonly clock: Clock;
  readonly audit: Pick<ClientActionAuditor, "runChangeAttributedTo">;
  /** The caller that requested the change, for the audit log. */
  readonly author: ByteString;
  readonly probe: (
    address: string,
    id: MemberId,
    clusterId: string,
    timeoutMs: number,
    maxTimeoutMs: number,
  ) => Promise<MemberProbeResult>;
}

type MembershipReplyPromise = Promise<Partial<GenericResponse>>;

type NewMember = Pick<Member, "id" | "address">;

const SUCCESS = { success: true };

/** The timeout of a membership change whose caller sets no deadline. */
const DEFAULT_TIMEOUT_MS = 30_000;
/**
 * A handler that is still waiting gives up this long before the caller's deadline, so that its reply arrives in time.
 * The margin is capped at a tenth of the call's timeout.
 */
const MAX_TIME_RESERVED_FOR_REPLY_MS = 500;
const PROBE_TIMEOUT_MS = 2000;
const PROMOTION_RETRY_MS = 20;

export function membershipHandlers(
  context: Omit<MembershipContext, "author"> & { readonly authorizer: Pick<Authorizer, "authorOf"> },
): Pick<Handlers<"KeyValueStore">, "AddMember" | "PromoteMember" | "RemoveMember" | "TransferLeadership"> {
  const of = (call: CallContext): MembershipContext => ({
    ...context,
    author: context.authorizer.authorOf(call),
  });
  return {
    AddMember: (args, call) =>
      catchInvalidArgumentAsReply(() => addMember(of(call), args, replyDeadlineMs(of(call), call))),
    PromoteMember: ({ arg: id }, call) =>
      catchInvalidArgumentAsReply(() => changeMembership(of(call), { kind: "promote", id }, call)),
    RemoveMember: ({ arg: id }, call) =>
      catchInvalidArgumentAsReply(() => changeMembership(of(call), { kind: "remove", id }, call)),
    TransferLeadership: (args, call) => catchInvalidArgumentAsReply(() => transferLeadership(of(call), args)),
  };
}

/** Runs `serve`, and converts an "invalidArgument" error into an error reply. */
async function catchInvalidArgumentAsReply(serve: () => MembershipReplyPromise): MembershipReplyPromise {
  try {
    return await serve();
  } catch (error) {
    if (!(error instanceof RaftKvError) || error.code !== "invalidArgument") throw error;
    return { error: error.message, code: "INVALID_ARGUMENT" };
  }
}

async function changeMembership(
  context: MembershipContext,
  wanted: ConfigurationChange,
  call: CallContext,
): MembershipReplyPromise {
  requireValidServerId(wanted.id);
  const outcome = await commitMembershipChange(context, wanted, replyDeadlineMs(context, call));
  return refusalForMemberChange(wanted.id, outcome) ?? SUCCESS;
}

async function transferLeadership(
  { node, audit, author }: MembershipContext,
  args: TransferArgs,
): MembershipReplyPromise {
  const to = args.to ?? null;
  if (to !== null) requireValidServerId(to);
  const outcome = await audit.runChangeAttributedTo({ kind: "transfer" }, author, () =>
    node.transferLeadership(to),
  );
  if (outcome.kind === "done") return { success: true, leaderId: outcome.leaderId };
  return refusalForLeaderTransfer(to, outcome) ?? SUCCESS;
}

async function addMember(
  context: MembershipContext,
  { id, address: text, nonVoter }: AddMemberArgs,
  deadlineMs: number,
): MembershipReplyPromise {
  requireValidServerId(id);
  const address = text === "" ? "" : parseAddress(text);
  if (address === null) {
    throw invalidArgumentError(
      `the address must be ${ADDRESS_SYNTAX_HINT}, not ${JSON.stringify(text.slice(0, 100))}`,
    );
  }
  const member = { id, address };
  const found = checkMemberCanBeAdded(context, member) ?? (await probeNewServer(context, member, deadlineMs));
  if ("error" in found) return found;
  const outcome = await commitMembershipChange(context, { kind: "add", ...member, ...found }, deadlineMs);
  const notAdded = refusalForMemberChange(id, outcome);
  if (notAdded !== null) return notAdded;
  return nonVoter ? SUCCESS : promoteWhenCaughtUp(context, id, deadlineMs);
}

/** Returns why the member cannot be added to the current configuration, or null if it can. */
function checkMemberCanBeAdded({ node, addresses }: MembershipContext, added: NewMember): Refusal | null {
  const { role, leaderId, configuration } = node.status();
  if (role !== "leader") return notLeaderRefusal(leaderId);
  const { id } = added;
  const member = findMemberById(configuration, id);
  if (member !== null) {
    const hint = member.voter ? "" : `, as a non-voter: promote it (raftkv member promote ${id})`;
    return { error: `server ${id} is a member already${hint}`, code: "FAILED_PRECONDITION" };
  }
  const address = addresses.advertisedAddress(added);
  const holder = configuration.find((other) => addresses.advertisedAddress(other) === address);
  if (holder !== undefined) {
    return { error: `${address} is the address of server ${holder.id}`, code: "FAILED_PRECONDITION" };
  }
  return configuration.length < MAX_MEMBERS ? null : toMembershipChangeRefusal(id, "tooMany");
}

/** Probes the server that is to be added. Returns its incarnation, or an error if it cannot be added. */
async function probeNewServer(
  { node, identity: { clusterId }, addresses, clock, probe: probeServer }: MembershipContext,
  member: NewMember,
  deadlineMs: number,
): Promise<Refusal | Pick<Member, "incarnation">> {
  const { id } = member;
  const address = addresses.addressToDial(member);
  const leftMs = Math.max(1, deadlineMs - clock.nowMs());
  const found = await probeServer(address, id, clusterId, Math.min(PROBE_TIMEOUT_MS, leftMs), leftMs);
  if (found.kind === "answered") {
    const refusal = programTooOldError(
      node.clusterVersion,
      clusterVersionOrDefault(found.status.supportedVersion),
      `server ${id}`,
    );
    if (refusal !== null) return { error: refusal.message, code: "FAILED_PRECONDITION" };
    return incarnationField(found.status.incarnation);
  }
  const error =
    found.kind === "other"
      ? `${found.server} runs at ${address}, not server ${id} of cluster ${clusterId}`
      : explainFailedProbe(id, address, found.error);
  return { error, code: "FAILED_PRECONDITION" };
}

function explainFailedProbe(id: MemberId, address: string, { message }: RaftKvError): string {
  const detail = message.replace(`${address}: `, "").replace(`cannot reach ${address}: `, "");
  // A failed dial reaches its caller only as text.
  if (/TLS|tlsv1|certificate|cipher suite/.test(detail))
    return `a server runs at ${address}, but the leader cannot connect to it: ${connectFailureAdvice({ id, cause: "tls", detail }, address)}`;
  return `server ${id} does not respond at ${address}: start it first (raftkv --mode server --id ${id} --join ADDRESS). Connecting fails: ${detail}`;
}

async function promoteWhenCaughtUp(
  context: MembershipContext,
  id: MemberId,
  deadlineMs: number,
): MembershipReplyPromise {
  const { clock } = context;
  for (;;) {
    const outcome = await commitMembershipChange(context, { kind: "promote", id }, deadlineMs);
    // "Already a voter" counts as success, because a concurrent call may have promoted the server.
    if (outcome.kind === "done" || (outcome.kind === "refused" && outcome.why === "voter")) return SUCCESS;
    const isRemoved = outcome.kind === "refused" && outcome.why === "unknownMember";
    const isBehind = outcome.kind === "refused" && outcome.why === "notCaughtUp";
    const isUnchanged = outcome.kind === "refused" || outcome.kind === "diskFull";
    if (!isUnchanged || isRemoved || clock.nowMs() + PROMOTION_RETRY_MS >= deadlineMs) {
      const why = isBehind ? "it has not caught up in time" : refusalForMemberChange(id, outcome)?.error;
      return {
        error: `server ${id} was added as a non-voter, but not promoted: ${why}; promote it later (raftkv member promote ${id})`,
        code: isUnchanged ? "FAILED_PRECONDITION" : "UNKNOWN_OUTCOME",
      };
    }
    await pause(clock, PROMOTION_RETRY_MS);
  }
}

/** Returns when the call must be answered, as a time of the context's clock. */
function replyDeadlineMs({ clock }: MembershipContext, { remainingMs }: CallContext): number {
  const totalMs = remainingMs ?? DEFAULT_TIMEOUT_MS;
  return clock.nowMs() + totalMs - Math.min(MAX_TIME_RESERVED_FOR_REPLY_MS, totalMs / 10);
}

function requireValidServerId(id: MemberId): void {
  if (Number.isSafeInteger(id) && id >= 0 && id <= MAX_SERVER_ID) return;
  throw invalidArgumentError(`the server's id is ${id}; it must be from 0 to ${MAX_SERVER_ID}`);
}
