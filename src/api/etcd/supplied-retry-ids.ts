/** Reads the retry ids that a frontend or a client has given to a write. */
import { hash } from "node:crypto";
import { FIRST_CLIENT_SESSION } from "../../engine/kv/log-rules.ts";
import { RETRY_IDS_HEADER, parseClientCall } from "../../net/wire/client-call.ts";
import { ROUTED_CALL, parseCallIds } from "../../routing/call-ids.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { RoutedCall } from "../../engine/kv/commands/command.ts";
import { expectedError } from "../../base/errors.ts";

export interface SuppliedRetryIds {
  readonly routed: RoutedCall | null;
  /** The only user who may use these ids, or "" for any user. */
  readonly user: ByteString;
  /**
   * The revision used to check that a retried write's deduplication record still exists (see ClientCall). null skips
   * that check.
   */
  readonly sinceRevision: number | null;
}

const NO_IDS: SuppliedRetryIds = { routed: null, user: "", sinceRevision: null };

/** Caches the last session id. A client's calls tend to arrive together, so this avoids most hashing. */
let lastSession = { name: "", routerId: 0, user: "" };

/** Returns the retry ids in a call's metadata. Throws GrpcError if they are malformed. */
export function suppliedRetryIdsOf(call: { header(name: string): string | null }): SuppliedRetryIds {
  const clientHeader = call.header(RETRY_IDS_HEADER);
  const frontendHeader = call.header(ROUTED_CALL);
  try {
    if (clientHeader !== null) return clientIds(clientHeader);
    return frontendHeader === null
      ? NO_IDS
      : { routed: parseCallIds(frontendHeader), user: "", sinceRevision: null };
  } catch (error) {
    throw new GrpcError(STATUS.invalidArgument, expectedError(error).message);
  }
}

/**
 * Parses a client's retry ids. The session id depends only on the metadata, not on the authenticated user, so a member
 * that has not yet applied AuthEnable derives the same id.
 */
function clientIds(text: string): SuppliedRetryIds {
  const { secret, user, call, pending, sinceRevision } = parseClientCall(text);
  const name = secret + user;
  if (lastSession.name !== name) {
    const offset = Number.parseInt(hash("sha256", name).slice(0, 13), 16) % FIRST_CLIENT_SESSION;
    lastSession = {
      name,
      routerId: FIRST_CLIENT_SESSION + offset,
      user: Buffer.from(user, "hex").toString("latin1"),
    };
  }
  return {
    routed: { routerId: lastSession.routerId, routerCall: call, pending },
    user: lastSession.user,
    sinceRevision,
  };
}
