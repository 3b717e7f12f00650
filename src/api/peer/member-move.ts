/** Corrects the member list when a member with --auto-join has moved (rule B13, server/membership/moved-member.ts). */
import type { Authenticator } from "../../auth/identity.ts";
import type { Node } from "../../engine/node/node.ts";
import type { ConfigurationChange } from "../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import { probeMember } from "../../net/probe.ts";
import { peerAddressOf, type Members } from "../members.ts";

const PROBE_TIMEOUT_MS = 1000;

export interface MemberMoveContext {
  readonly node: Node;
  readonly members: Members;
  readonly authenticator: Authenticator;
  /** Resolves to the addresses that this member's flags allow for members. */
  readonly addressesFromFlags: () => Promise<readonly string[]>;
}

/** Lists member `id` at the URL that it reports, if it answers there. It repeats its report until the list is right. */
export async function listMemberAtNewUrl(
  context: MemberMoveContext,
  id: MemberId,
  peerUrl: string,
): Promise<void> {
  const { node, members } = context;
  const address = peerAddressOf([peerUrl]);
  if (address === null || node.status().role !== "leader" || !(await answersAt(context, id, address))) return;
  await members.runExclusive(() =>
    moveIfFlagsAgree(context, { kind: "move", id, address, isVerified: true }, peerUrl),
  );
}

/** Lists member `id` at the URL of an empty server with its name, unless it still runs. Resolves to whether it is listed there. */
export async function handOverToNewMachine(
  context: MemberMoveContext,
  { id, address: former }: Pick<Member, "id" | "address">,
  address: string,
  peerUrl: string,
): Promise<boolean> {
  return (
    !(await answersAt(context, id, former)) &&
    moveIfFlagsAgree(context, { kind: "move", id, address }, peerUrl)
  );
}

/**
 * The leader's flags must name the new address, and no longer the old one. So a copy of a member, whether in another
 * network or under another name, cannot take its place for good.
 */
async function moveIfFlagsAgree(
  { node, members, addressesFromFlags }: MemberMoveContext,
  move: Extract<ConfigurationChange, { kind: "move" }>,
  peerUrl: string,
): Promise<boolean> {
  const named = await addressesFromFlags();
  const former = members.list().find(({ id }) => id === move.id)?.address;
  if (former === undefined || named.includes(former) || !named.includes(move.address)) return false;
  if ((await node.changeConfiguration(move)).kind !== "done") return false;
  const change = { kind: "member", id: move.id, attributes: { peerUrls: [peerUrl] } } as const;
  await node.execute({ kind: "clusterInfo", change, request: null, routed: null });
  return true;
}

async function answersAt(
  { members, authenticator }: MemberMoveContext,
  id: MemberId,
  address: string,
): Promise<boolean> {
  const { clusterId } = members.clusterIdentity;
  return (
    (await probeMember(authenticator.dialer, address, id, clusterId, PROBE_TIMEOUT_MS)).kind === "answered"
  );
}
