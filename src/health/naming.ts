/** Formats the names of members in health messages. */
import type { MemberStatus } from "../net/wire/wire.ts";

export type NamedMember = Pick<MemberStatus, "id" | "name">;

/**
 * Returns a member's label for the dashboard. The label is the member's name, and includes the id only if the name is
 * missing or not unique.
 */
export function memberName(members: readonly NamedMember[], id: number): string {
  const name = members.find((member) => member.id === id)?.name;
  if (!name) return `member ${id}`;
  return members.some((other) => other.id !== id && other.name === name) ? `${name} (id ${id})` : name;
}

export interface MemberLabeler {
  /** Returns the member's label for the start of a sentence, such as "Server 1 (m2)". */
  labelAtSentenceStart(id: number): string;
  /** Returns a label such as "server 1 (m2)". */
  labelInMidSentence(id: number): string;
  /** Returns a short label for one or more members, such as "server 1, 2". */
  shortLabelFor(ids: readonly number[], separator?: string): string;
}

/** Returns the labeler that commands and health probes use. Its labels look like "Server 1 (m2)". */
export function createLabelerShowingIds(members: readonly NamedMember[]): MemberLabeler {
  return {
    labelAtSentenceStart: (id) => `Server ${id}${parenthesizedMemberName(members, id)}`,
    labelInMidSentence: (id) => `server ${id}${parenthesizedMemberName(members, id)}`,
    shortLabelFor: (ids, separator = ", ") => `server ${ids.join(separator)}`,
  };
}

/** Returns the dashboard's labeler, which refers to each member by its name, for example "m2". */
export function createLabelerShowingNames(members: readonly NamedMember[]): MemberLabeler {
  const nameOf = (id: number): string => memberName(members, id);
  return {
    labelAtSentenceStart: nameOf,
    labelInMidSentence: nameOf,
    shortLabelFor: (ids, separator = ", ") => ids.map(nameOf).join(separator),
  };
}

/** Returns " (NAME)" to append to "Server 2", or "" for a default name such as "server-2". */
export function parenthesizedMemberName(members: readonly NamedMember[], id: number): string {
  const name = members.find((member) => member.id === id)?.name;
  return name && name !== `server-${id}` ? ` (${name})` : "";
}
