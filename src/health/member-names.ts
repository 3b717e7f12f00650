import { hexMemberIdOf } from "../engine/storage/member-ids.ts";
import type { MemberStatus } from "../net/wire/wire.ts";

/**
 * Adds the name and the etcd id to each member's status. Unreachable members get them too, from the reports of the
 * other members. If reports conflict, the report with the highest applied index wins.
 */
export function withNamesAndEtcdIds(members: readonly MemberStatus[]): readonly MemberStatus[] {
  const servers = members
    .flatMap(({ server }) => server ?? [])
    .toSorted((a, b) => b.lastApplied - a.lastApplied);
  const [latest] = servers;
  if (latest === undefined) return members;
  const names = servers.flatMap((server) => server.names ?? []);
  return members.map((member) => ({
    ...member,
    name: names.find(({ id, name }) => id === member.id && name !== "")?.name ?? "",
    etcdId: hexMemberIdOf(latest, member.id),
  }));
}
