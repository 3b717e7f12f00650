/** Reports the members that take Raft messages from any program, because they were given no way to recognise each other. */
import type { MemberStatus } from "../net/wire/wire.ts";
import { createLabelerShowingIds, type MemberLabeler } from "./naming.ts";

const ADVICE =
  'Give the members certificates or the same secret, without --secret-optional: see "Members" in security.md.';

export function peerAccessWarnings(
  members: readonly MemberStatus[],
  naming: MemberLabeler,
): readonly string[] {
  const ids = idsWithPeerAccess(members, ["bypass"]);
  if (ids.length === 0) return [];
  return [
    `Clients need a certificate or a login, but any program that reaches the peer port of ${naming.shortLabelFor(ids)} can pose as a member, and read and change all data. ${ADVICE}`,
  ];
}

/** Where clients need no credentials either, an open peer port gives nobody more, and is only a note. */
export function peerAccessNotes(members: readonly MemberStatus[]): readonly string[] {
  const ids = idsWithPeerAccess(members, ["local", "open"]);
  if (ids.length === 0) return [];
  const who = idsWithPeerAccess(members, ["open"]).length > 0 ? "that reaches them" : "on their machine";
  const names = createLabelerShowingIds(members).shortLabelFor(ids);
  return [`The peer ports of ${names} take Raft messages from any program ${who}. ${ADVICE}`];
}

function idsWithPeerAccess(members: readonly MemberStatus[], kinds: readonly string[]): readonly number[] {
  return members.filter(({ server }) => kinds.includes(server?.vitals?.peerAccess ?? "")).map(({ id }) => id);
}
