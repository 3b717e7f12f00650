/**
 * Turns administrative log entries into journal events: compactions, and changes to users, roles, members, limits and
 * alarms. An event never contains a password or the value of a key.
 */
import type { NewEvent } from "../../api/journal/journal.ts";
import { CORRUPT_ALARM } from "../../engine/kv/cluster-info.ts";
import { LIMIT_KINDS } from "../../engine/kv/limits.ts";
import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import { type ByteString, decodeUtf8OrNull } from "../../base/byte-string.ts";
import type { ChangeClusterInfoCommand, Command, CommandStamp } from "../../engine/kv/commands/command.ts";
import {
  type ConfigurationChange,
  findMemberById,
  type Configuration,
} from "../../engine/raft/configuration.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { Members } from "../../api/members.ts";
import { unreachable } from "../../base/assert.ts";
import { ALL_OF_NAME, type RevocationTarget } from "../../engine/kv/auth/revocations.ts";
import { ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS } from "../../engine/node/feed/archive-progress.ts";

const ACCESS_TEXTS = { read: "read", write: "write", readWrite: "read and write" } as const;

/** Returns the journal event for a command. Returns null for routine changes, such as an automatic compaction. */
export function journalEventForCommand(
  command: Extract<Command, { readonly kind: "auth" | "clusterInfo" | "compact" | "jump" }>,
  members: Pick<Members, "fromAlarmMemberId">,
): NewEvent | null {
  if (command.kind === "auth") return authEvent(command.change);
  if (command.kind === "clusterInfo") return clusterInfoEvent(command, members);
  if (command.kind === "jump")
    return {
      kind: "revisionJumped",
      member: null,
      text: `the revision jumped to ${command.revision}, because members have started from copied or restored files`,
    };
  // Skip automatic compactions. Unlike a client's compaction, they have no retry ids (`routed`).
  if (command.routed === null) return null;
  return {
    kind: "compacted",
    member: null,
    text: `the history before revision ${command.revision} was compacted`,
  };
}

function authEvent(change: AuthChange): NewEvent {
  const kind = "user" in change ? "userChanged" : "role" in change ? "roleChanged" : "authChanged";
  return { kind, member: null, cause: change.kind, text: describeAuthChange(change) };
}

function describeAuthChange(change: AuthChange): string {
  switch (change.kind) {
    case "enable":
    case "disable":
      return `authentication was ${change.kind}d`;
    case "replaceTokenKey":
      return "the key that signs tokens was replaced";
    case "addUser":
      return `user ${quoted(change.user)} was added`;
    case "setPassword":
      return `user ${quoted(change.user)} got a new password`;
    case "deleteUser":
      return `user ${quoted(change.user)} was deleted`;
    case "grantRole":
      return `user ${quoted(change.user)} was granted the role ${quoted(change.role)}`;
    case "revokeRole":
      return `user ${quoted(change.user)} lost the role ${quoted(change.role)}`;
    case "addRole":
      return `role ${quoted(change.role)} was added`;
    case "deleteRole":
      return `role ${quoted(change.role)} was deleted`;
    case "grantPermission":
      return `role ${quoted(change.role)} may ${ACCESS_TEXTS[change.access]} ${rangeText(change.range)}`;
    case "revokePermission":
      return `role ${quoted(change.role)} lost its permission for ${rangeText(change.range)}`;
    case "revokeCertificate":
      return `${revokedText(change.revocation)} ${change.revocation.id === ALL_OF_NAME ? "so far were" : "was"} revoked`;
    case "unrevokeCertificate":
      return `the revocation of ${revokedText(change.revocation)} was taken back`;
    default:
      return unreachable(change);
  }
}

function revokedText({ id, name }: RevocationTarget): string {
  if (id === ALL_OF_NAME) return `all certificates of ${quoted(name)}`;
  return `the certificate ${id}${name === "" ? "" : ` of ${quoted(name)}`}`;
}

/**
 * Returns the journal event for a change of cluster metadata. Returns null for a standby update, and when a member
 * publishes its own attributes.
 */
function clusterInfoEvent(
  { change, author }: ChangeClusterInfoCommand & CommandStamp,
  members: Pick<Members, "fromAlarmMemberId">,
): NewEvent | null {
  switch (change.kind) {
    case "member":
      return author
        ? {
            kind: "moved",
            member: change.id,
            text: `got the peer URLs ${change.attributes.peerUrls?.join(", ")}`,
          }
        : null;
    case "alarm": {
      const cause = change.alarm.type === CORRUPT_ALARM ? "CORRUPT" : "NOSPACE";
      const member = members.fromAlarmMemberId(BigInt(change.alarm.member));
      const text = `${member === null ? "the cluster " : ""}${change.isActive ? "has" : "no longer has"} the alarm ${cause}`;
      return { kind: change.isActive ? "alarmRaised" : "alarmEnded", member, cause, text };
    }
    case "limit": {
      const { limit } = change;
      const amounts = LIMIT_KINDS.flatMap((measure) =>
        measure in limit ? `${measure} ${limit[measure]}` : [],
      );
      const text = `the limit of ${limit.scope} ${quoted(limit.name)} was set${limit.isDryRun ? " for a dry run" : ""}: ${amounts.join(", ")}`;
      return { kind: "limitChanged", member: null, cause: "set", text };
    }
    case "noLimit": {
      const text = `the limit of ${change.subject.scope} ${quoted(change.subject.name)} was removed`;
      return { kind: "limitChanged", member: null, cause: "remove", text };
    }
    case "archive":
      return {
        kind: "backupChanged",
        member: null,
        text: change.name.startsWith(ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS)
          ? `the loss of cluster ${quoted(change.name.slice(ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS.length))} was accepted`
          : `the archive ${quoted(change.name)} was ${change.isExpected ? "added" : "given up"}`,
      };
    case "standby":
      return null;
    case "version":
      return { kind: "upgraded", member: null, text: `the cluster version was raised to ${change.version}` };
    default:
      return unreachable(change);
  }
}

/** The kind of a membership change, and the journal event that describes it. */
export type MemberChangeEvent = readonly [
  ConfigurationChange["kind"],
  NewEvent & { readonly member: MemberId },
];

/** Describes the change from `before` to `after`, or returns null if there is none. At most one member may differ. */
export function membershipChangeEvent(before: Configuration, after: Configuration): MemberChangeEvent | null {
  for (const { id: member, address, voter, incarnation } of after) {
    const earlier = findMemberById(before, member);
    if (earlier === null)
      return ["add", { kind: "added", member, text: `was added${address === "" ? "" : ` at ${address}`}` }];
    if (incarnation !== earlier.incarnation)
      return ["reincarnate", { kind: "rejoined", member, text: "began again without its data" }];
    if (voter && !earlier.voter) return ["promote", { kind: "promoted", member, text: "became a voter" }];
    if (address !== earlier.address) return ["move", { kind: "moved", member, text: `moved to ${address}` }];
  }
  const gone = before.find(({ id }) => findMemberById(after, id) === null);
  return gone === undefined ? null : ["remove", { kind: "removed", member: gone.id, text: "was removed" }];
}

function rangeText({ start, end }: KeyRange): string {
  if (end === `${start}\0`) return `the key ${quoted(start)}`;
  return `the keys from ${quoted(start)} ${end === null ? "on" : `to before ${quoted(end)}`}`;
}

function quoted(name: ByteString): string {
  return JSON.stringify(decodeUtf8OrNull(name) ?? name);
}
