/**
 * Handles the Admit RPC, with which a new server started with --auto-join asks to be added as a learner. The server then
 * enters the cluster by the same rejoin procedure as a member that has lost its disk.
 *
 * Repeating the request is harmless. The learner is added only once. Each rejoin raises its incarnation number, so the
 * cluster refuses the files of any earlier attempt.
 */
import { RaftKvError } from "../../base/errors.ts";
import { invalidArgumentError } from "../../base/received.ts";
import {
  MIN_SERVING_CLUSTER_VERSION,
  clusterVersionOrDefault,
  programTooOldError,
} from "../../engine/kv/cluster-version.ts";
import type { Node } from "../../engine/node/node.ts";
import { MAX_MEMBERS } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { askStatus } from "../../net/probe.ts";
import { peerAddressOf, UNSTARTED_MEMBER_ATTRIBUTES } from "../members.ts";
import { refusalForMemberChange } from "../native/refusal.ts";
import type { CallContext } from "../rpc-server.ts";
import { handOverToNewMachine, type MemberMoveContext } from "./member-move.ts";

const PROBE_TIMEOUT_MS = 2000;

export interface MemberAdmissionContext extends MemberMoveContext {
  /** Resolves to the reason why no member should be added at an address, or to null if there is no objection. */
  readonly joinRefusalReason: (address: string) => Promise<string | null>;
}

interface JoiningServer {
  readonly name: string;
  readonly peerUrl: string;
}

/** Adds a joining server as a learner, unless a member already has its address. Rejects with RaftKvError. */
export async function admitJoiningServer(
  context: MemberAdmissionContext,
  { name, peerUrl }: JoiningServer,
  call: CallContext,
): Promise<void> {
  const { node, members, authenticator } = context;
  // A member that was given no secret may take this call from anybody (auth/admit.ts). It must still add no stranger.
  if (!authenticator.isFromServer(call))
    throw new RaftKvError(
      "permissionDenied",
      "a member that joins needs a peer certificate, or the same --secret-file as the other members",
    );
  const address = peerAddressOf([peerUrl]);
  if (address === null || name === "") throw invalidArgumentError("the name or the peer URL is not valid");
  const objection = (await context.joinRefusalReason(address)) ?? (await whyCannotJoin(context, address));
  if (objection !== null) throw joinRefusedError(objection);
  await members.runExclusive(async () => {
    // Wait for a linearizable read, because a new leader knows which member ids are taken only after it has applied its
    // log.
    if ((await node.awaitLinearizableRead()).kind !== "ready" || node.status().role !== "leader")
      throw joinRefusedError("this member does not lead");
    const listed = members.list();
    if (listed.some((member) => member.address === address)) return;
    const namesake = listed.find((member) => member.name === Buffer.from(name).toString("latin1"));
    if (namesake !== undefined && (await handOverToNewMachine(context, namesake, address, peerUrl))) return;
    if (namesake !== undefined)
      throw joinRefusedError(
        `the cluster lists ${name} at ${namesake.address}: correct --initial-cluster, or run "raftkv member update"`,
      );
    if (listed.length >= MAX_MEMBERS) throw joinRefusedError(`a cluster has at most ${MAX_MEMBERS} members`);
    await addLearner(node, members.unusedId(), address, peerUrl);
  });
}

/**
 * Probes the server at `address`. Returns why it cannot join, or null if it can. Without this check, an operator would
 * have to remove any member that was added with a wrong address.
 */
async function whyCannotJoin(
  { node, authenticator }: MemberAdmissionContext,
  address: string,
): Promise<string | null> {
  if (node.clusterVersion < MIN_SERVING_CLUSTER_VERSION) return "the cluster is being upgraded: try again";
  const status = await askStatus(authenticator.dialer, address, PROBE_TIMEOUT_MS);
  if (status instanceof RaftKvError) return `the leader cannot reach ${address}: ${status.message}`;
  if (status.waitingAt !== address) return `the leader reaches another server at ${address}`;
  return (
    programTooOldError(node.clusterVersion, clusterVersionOrDefault(status.supportedVersion), address)
      ?.message ?? null
  );
}

async function addLearner(node: Node, id: MemberId, address: string, peerUrl: string): Promise<void> {
  const attributes = {
    ...UNSTARTED_MEMBER_ATTRIBUTES,
    peerUrls: [peerUrl],
    isLearner: true,
    isSelfJoined: true,
  };
  const change = { kind: "member", id, attributes } as const;
  const recorded = await node.execute({ kind: "clusterInfo", change, request: null, routed: null });
  if (recorded.kind !== "done") throw joinRefusedError("the leader cannot commit the new member");
  const refused = refusalForMemberChange(id, await node.changeConfiguration({ kind: "add", id, address }));
  if (refused !== null) throw joinRefusedError(refused.error);
}

function joinRefusedError(why: string): RaftKvError {
  return new RaftKvError("failedPrecondition", why);
}
