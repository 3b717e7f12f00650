/**
 * Reads a write's retry ids from gRPC metadata. A frontend or a client sends these ids so that a retried write is
 * applied only once.
 */
import { hash } from "node:crypto";
import { MIN_CLIENT_SESSION_ID } from "../../engine/kv/log-rules.ts";
import { RETRY_IDS_HEADER, parseRetryIdsHeader } from "../../net/wire/client-call.ts";
import { FORWARDED_RETRY_IDS_HEADER, parseCallIds } from "../../routing/writes/call-ids.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { RetryIds } from "../../engine/kv/commands/command.ts";
import { raftKvErrorOrRethrow } from "../../base/errors.ts";

export interface CallerSuppliedRetryIds {
  readonly retryIds: RetryIds | null;
  /** The only user who may use these ids, or "" for any user. */
  readonly userOwningRetryIds: ByteString;
  /**
   * For a retry, a store revision from before the write's first attempt. If the retry window no longer reaches back to
   * this revision, the member may be unable to detect that the write was already applied.
   *
   * If null, as on a first attempt, the member does not check how far back the retry window reaches.
   */
  readonly revisionBeforeFirstTry: number | null;
}

const NO_RETRY_IDS: CallerSuppliedRetryIds = {
  retryIds: null,
  userOwningRetryIds: "",
  revisionBeforeFirstTry: null,
};

/**
 * Caches the last `routerId` that `parseClientRetryIds` derived. Deriving one takes a SHA-256 hash, and a client's
 * calls tend to arrive together.
 */
let lastParsedSession = { name: "", routerId: 0, user: "" };

/** Returns the retry ids in a call's metadata. Throws GrpcError if they are malformed. */
export function suppliedRetryIdsOf(call: { header(name: string): string | null }): CallerSuppliedRetryIds {
  const clientHeader = call.header(RETRY_IDS_HEADER);
  const frontendHeader = call.header(FORWARDED_RETRY_IDS_HEADER);
  try {
    if (clientHeader !== null) return parseClientRetryIds(clientHeader);
    return frontendHeader === null
      ? NO_RETRY_IDS
      : { retryIds: parseCallIds(frontendHeader), userOwningRetryIds: "", revisionBeforeFirstTry: null };
  } catch (error) {
    throw new GrpcError(STATUS.invalidArgument, raftKvErrorOrRethrow(error).message);
  }
}

/**
 * Parses a client's retry ids header. `routerId` is a hash of the secret and the user name in that header. It does not
 * depend on the call's credentials, so a member that has not yet applied AuthEnable derives the same id.
 */
function parseClientRetryIds(text: string): CallerSuppliedRetryIds {
  const { secret, user, callNumber, oldestPendingCall, sinceRevision } = parseRetryIdsHeader(text);
  const name = secret + user;
  if (lastParsedSession.name !== name) {
    const offset = Number.parseInt(hash("sha256", name).slice(0, 13), 16) % MIN_CLIENT_SESSION_ID;
    lastParsedSession = {
      name,
      routerId: MIN_CLIENT_SESSION_ID + offset,
      user: Buffer.from(user, "hex").toString("latin1"),
    };
  }
  return {
    retryIds: { routerId: lastParsedSession.routerId, routerCall: callNumber, pending: oldestPendingCall },
    userOwningRetryIds: lastParsedSession.user,
    revisionBeforeFirstTry: sinceRevision,
  };
}
