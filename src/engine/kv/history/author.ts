/**
 * Formats and parses the author of a write. The author in a command has one of the first two forms below. The author
 * that is stored for a revision can have any of the four:
 *
 *   10.0.0.7                       the IP address of an unauthenticated client
 *   10.0.0.7 alice                 the IP address and name of a user
 *   revoked 7587 10.0.0.7 alice    the client has revoked this lease
 *   expired 7587                   this lease has run out of time
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { Command } from "../commands/command.ts";
import { NO_LEASE } from "../key-version.ts";
import type { StoredStamp } from "../store/stamp-block.ts";
import type { Stamp } from "./history-types.ts";

/** Longer user names are truncated, because the name is stored with each of the user's writes. */
const MAX_USER_NAME_BYTES = 256;

const AUTHOR_PATTERN = /^(?:(revoked|expired) (-?\d+) ?)?([^ ]*) ?(.*)$/s;

/** Returns the author to record for a client's write. `user` is empty if the client is not authenticated. */
export function formatWriteAuthor(address: string, user: ByteString): ByteString {
  if (user === "") return address;
  return `${address} ${user.length > MAX_USER_NAME_BYTES ? `${user.slice(0, MAX_USER_NAME_BYTES)}...` : user}`;
}

/** Returns the author of the revision that a command makes. */
export function authorOfCommand(command: Command): ByteString {
  const { author = "" } = command;
  if (command.kind !== "revokeLease") return author;
  // A revocation without retry ids came from the leader itself and not from a client, so the lease has expired.
  return command.routed === null ? `expired ${command.lease}` : `revoked ${command.lease} ${author}`;
}

export function parseStamp({ timeMs, author }: StoredStamp): Stamp {
  const [, end, lease, address = "", user = ""] = AUTHOR_PATTERN.exec(author) ?? [];
  return {
    timeMs,
    user: Buffer.from(user, "latin1").toString(),
    address,
    lease: lease === undefined ? NO_LEASE : BigInt(lease),
    isExpiry: end === "expired",
  };
}
