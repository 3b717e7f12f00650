/** Corrects the member list when a member with --auto-join reports a new peer URL (server/membership/moved-member.ts). */
import type { Authenticator } from "../../auth/identity.ts";
import { formatAddress, formatUrl, type ServerUrl } from "../../base/config/peers.ts";
import type { Node } from "../../engine/node/node.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { probeMember } from "../../net/probe.ts";
import type { Members } from "../members.ts";

const PROBE_TIMEOUT_MS = 1000;

export interface MemberMoveContext {
  readonly node: Node;
  readonly members: Members;
  readonly authenticator: Authenticator;
  /** Resolves to the addresses that this member's flags allow for members. */
  readonly addressesFromFlags: () => Promise<readonly string[]>;
}

/**
 * Lists member `id` at `url`, if this member leads, and reaches it there. The leader's own flags must name the address,
 * so that a copy of a member in another network cannot take its place for good. The member repeats its report until
 * the list is right.
 */
export async function listMemberAtNewUrl(
  { node, members, authenticator, addressesFromFlags }: MemberMoveContext,
  id: MemberId,
  url: ServerUrl,
): Promise<void> {
  const address = formatAddress(url);
  if (node.status().role !== "leader" || !(await addressesFromFlags()).includes(address)) return;
  const { clusterId } = members.clusterIdentity;
  const found = await probeMember(authenticator.dialer, address, id, clusterId, PROBE_TIMEOUT_MS);
  if (found.kind !== "answered") return;
  await members.runExclusive(async () => {
    if (members.list().some((member) => member.address === address)) return;
    if ((await node.changeConfiguration({ kind: "move", id, address, isVerified: true })).kind !== "done")
      return;
    const change = { kind: "member", id, attributes: { peerUrls: [formatUrl(url)] } } as const;
    await node.execute({ kind: "clusterInfo", change, request: null, routed: null });
  });
}
