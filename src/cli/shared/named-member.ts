/** Parses the arguments that identify a member. A short decimal number means a RaftKV server id. */
import { serverIdReader, type ValueReader } from "../../base/config/value-reader.ts";
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { MemberStatus } from "../../net/wire/wire.ts";
import type { FrontendClient } from "../../client/commands/frontend-client.ts";
import { escapeUnprintable } from "../../base/observability/printable.ts";

/** A member's numeric server id, its name, or its hexadecimal id as etcdctl shows it. */
export type MemberSelector = MemberId | string;

export const memberSelectorReader: ValueReader<MemberSelector> = {
  expected: `${serverIdReader.expected}, a name, or an id of etcdctl`,
  // More than ten digits are read as a hexadecimal etcd id, not as a server id.
  read: (text) => (/^-?\d{0,10}$/.test(text) ? serverIdReader.read(text) : text),
};

/** Resolves a name, address or etcd id to a server id. Rejects with RaftKvError "invalidArgument" unless exactly one member matches. */
export async function resolveServerId(frontend: FrontendClient, given: MemberSelector): Promise<MemberId> {
  if (typeof given === "number") return given;
  const { members } = await frontend.call("Status", {});
  const found = members.filter(
    ({ name, address, etcdId }) => name === given || address === given || etcdId === given.toLowerCase(),
  );
  const [member, other] = found;
  if (member !== undefined && other === undefined) return member.id;
  const text = JSON.stringify(given.slice(0, 100));
  const what = other === undefined ? `no member has the name or id ${text}` : `${text} names several members`;
  const choices = (other === undefined ? members : found).map(
    (each) => `${each.id} (${describeMember(each)})`,
  );
  throw new RaftKvError("invalidArgument", `${what}: use one of the servers ${choices.join(", ")}`);
}

/**
 * Like `resolveServerId`, but refuses a number that etcdctl shows for another member. Only clusters that began with
 * release 0.1 or 0.2 have such ids.
 */
export async function resolveUnambiguousServerId(
  frontend: FrontendClient,
  given: MemberSelector,
): Promise<MemberId> {
  if (typeof given !== "number") return resolveServerId(frontend, given);
  const status = await frontend.call("Status", {}).catch(nullIfRaftKvError);
  const meant = status?.members.filter(({ id, etcdId }) => id === given || etcdId === String(given)) ?? [];
  if (meant.length < 2) return given;
  const choices = meant.map((each) => `server ${each.id} (${describeMember(each)})`).join(" or ");
  throw new RaftKvError("invalidArgument", `${given} can mean ${choices}: give the name or the address`);
}

/**
 * A member's name, address and etcd id, formatted for a command's output. `text` and `json` are empty if the member
 * could not be looked up.
 */
export interface FormattedMemberDetails {
  readonly text: string;
  readonly json: object;
}

/** Describes a member for a command's output. A failed lookup gives empty details, so that it cannot fail the command. */
export async function fetchAndFormatMemberDetails(
  frontend: FrontendClient,
  id: MemberId | null,
): Promise<FormattedMemberDetails> {
  const status = await frontend.call("Status", {}).catch(nullIfRaftKvError);
  const member = status?.members.find((each) => each.id === id);
  if (member === undefined) return { text: "", json: {} };
  return {
    text: ` (${describeMember(member)})`,
    json: { ...memberNameAndEtcdIdToJson(member), address: member.address },
  };
}

export const MEMBER_NAME_HEADINGS: readonly string[] = ["NAME", "ETCD ID"];

export function memberNameCells({ name, etcdId }: MemberStatus): readonly (string | null)[] {
  return [name || null, etcdId || null];
}

export function memberNameAndEtcdIdToJson({ name, etcdId }: MemberStatus): object {
  return { name: name || null, etcdId: etcdId || null };
}

function describeMember(member: MemberStatus): string {
  const [name, etcdId] = memberNameCells(member);
  return `${name ? `${escapeUnprintable(name)} ` : ""}at ${member.address}${etcdId ? `, etcd id ${etcdId}` : ""}`;
}
