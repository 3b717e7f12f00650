/** The retry ids that a client attaches to a write, so that it takes effect once even if resent to another member (rule C1). */
import { invalidArgumentError } from "../../base/received.ts";

/** The metadata key of the retry ids. Only servers that report `retryScope` in WhoAmI support it. */
export const RETRY_IDS_HEADER = "raftkv-client-call";

export interface ClientRetryIds {
  /** 32 random hex digits that identify the client. The Raft log stores only their hash. */
  readonly secret: string;
  /**
   * The name of the only user who may use these retry ids, as hex-encoded UTF-8. If the name is empty, any caller that
   * knows `secret` may use the ids.
   */
  readonly user: string;
  /** This write's sequence number, and the lowest number that the client may still resend. */
  readonly callNumber: number;
  readonly oldestPendingCall: number;
  /**
   * A store revision from before the write's first attempt. The member uses it to tell whether the cluster may have
   * forgotten that attempt. It is set only on a retry whose earlier attempt may have taken effect.
   */
  readonly sinceRevision: number | null;
}

const RETRY_IDS_PATTERN = /^([0-9a-f]{32})\/((?:[0-9a-f]{2})*)\/(\d{1,15})\/(\d{1,15})\/(\d{1,16})?$/;

export function formatRetryIdsHeader({
  secret,
  user,
  callNumber,
  oldestPendingCall,
  sinceRevision,
}: ClientRetryIds): string {
  return `${secret}/${user}/${callNumber}/${oldestPendingCall}/${sinceRevision ?? ""}`;
}

/** Parses the retry ids from their metadata value. Throws RaftKvError "invalidArgument". */
export function parseRetryIdsHeader(text: string): ClientRetryIds {
  const [, secret, user = "", call, pending, since] = RETRY_IDS_PATTERN.exec(text) ?? [];
  if (secret === undefined || Number(pending) < 1 || Number(pending) > Number(call))
    throw invalidArgumentError(
      `${RETRY_IDS_HEADER} must be SECRET/USER/CALL/PENDING/[REVISION], with PENDING from 1 to CALL`,
    );
  return {
    secret,
    user,
    callNumber: Number(call),
    oldestPendingCall: Number(pending),
    sinceRevision: since === undefined ? null : Number(since),
  };
}
