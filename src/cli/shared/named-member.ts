/** Parses the arguments that identify a member. A short decimal number means a server id, or a name. */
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
  // More than ten digits are read as a hexadecimal etcd id, not as a server id. "01" can only be a name.
  read: (text) => (/^-?(?:0|[1-9]\d{0,9})?$/.test(text) ? serverIdReader.read(text) : text),
};

/** Resolves a selector to a server id. Rejects with RaftKvError "invalidArgument" if it is ambiguous, or an unknown name. */
export async function resolveServerId(frontend: FrontendClient, given: MemberSelector): Promise<MemberId> {
  const { members } = await frontend.call("Status", {}).catch((error: unknown) => {
    // A frontend can start and stop servers while it has no cluster to report. Those servers have no numbers as names.
    if (typeof given === "number" && !isUnanswered(error)) return { members: [] };
    throw error;
  });
  return findServerId(members, given);
}

/**
 * Like `resolveServerId`, but also refuses a number that etcdctl shows for another member. Only clusters that began
 * with release 0.1 or 0.2 have such ids.
 */
export async function resolveUnambiguousServerId(
  frontend: FrontendClient,
  given: MemberSelector,
): Promise<MemberId> {
  const { members } = await frontend.call("Status", {});
  const id = findServerId(members, given);
  const meant = members.filter((each) => each.id === id || each.etcdId === String(given));
  if (meant.length > 1) throw ambiguityError(given, meant);
  return id;
}

/** Returns the id of the one member that fits. A number that fits none is returned, because it may be a new server's. */
export function findServerId(members: readonly MemberStatus[], given: MemberSelector): MemberId {
  const found = members.filter(({ id, name, address, etcdId }) =>
    typeof given === "number"
      ? id === given || name === String(given)
      : name === given || address === given || etcdId === given.toLowerCase(),
  );
  const [member, other] = found;
  if (member !== undefined && other === undefined) return member.id;
  if (typeof given === "number") {
    if (member === undefined) return given;
    throw ambiguityError(given, found);
  }
  const text = JSON.stringify(given.slice(0, 100));
  const what = other === undefined ? `no member has the name or id ${text}` : `${text} names several members`;
  const choices = (other === undefined ? members : found).map(
    (each) => `${each.id} (${describeMember(each)})`,
  );
  throw new RaftKvError("invalidArgument", `${what}: use one of the servers ${choices.join(", ")}`);
}

function ambiguityError(given: MemberSelector, meant: readonly MemberStatus[]): RaftKvError {
  const choices = meant.map((each) => `server ${each.id} (${describeMember(each)})`).join(" or ");
  return new RaftKvError("invalidArgument", `${given} can mean ${choices}: give the address`);
}

/** Returns whether the call has got no reply. A reply that reports an error is the error's cause. */
function isUnanswered(error: unknown): boolean {
  return (
    !(error instanceof RaftKvError) || (error.code === "unavailable" && !("error" in Object(error.cause)))
  );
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
