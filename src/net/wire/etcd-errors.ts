/** etcd's errors. The texts must match etcd's exactly, because its clients compare them as well as the status codes. */
import { describeError, type RaftKvError } from "../../base/errors.ts";
import { MalformedMessage } from "../../base/protobuf/message-cursor.ts";
import type { CommandRefusal } from "../../engine/kv/commands/command.ts";
import { GrpcError, STATUS } from "../grpc/status.ts";

/**
 * The machine-readable cause of an error, used between RaftKV processes. It is sent on the wire, so these names must
 * not change.
 */
export type ErrorReason =
  /**
   * No attempt of this write has taken effect. Either every member refuses such a request, whatever its state and its
   * settings, or the state machine has rejected it. If an earlier attempt had succeeded, the state machine would have
   * recognised the retry instead.
   */
  | "verdict"
  | "answerLost"
  /** The write never reached a leader, so it had no effect. */
  | "notProposed"
  /** A file of the member is damaged. */
  | "damaged"
  /** The key of a waiting Lock or Campaign was removed, although its lease lives. */
  | "lockKeyRemoved"
  /** The frontend has no cluster. */
  | "noCluster"
  | "noUser"
  | "invalidToken"
  | "overloaded"
  | "noSpace"
  /** The write failed because the disks are full, not because of a quota. */
  | "diskFull"
  /** Any other error that a member or a frontend has returned, as opposed to a failure of the connection. */
  | "other";

export const STANDBY_ERROR_TEXT =
  "this cluster is a standby: until its takeover, it refuses writes, renewals and linearizable reads";

export const STANDBY_STALE_AUTH_ERROR_TEXT =
  "this standby serves only root until it has the latest users and roles of its source";

export const STANDBY_NOT_LOADED_ERROR_TEXT =
  "this standby has not loaded its source yet, so a snapshot would be empty";

export const FAR_BEHIND_ERROR_TEXT = "this member is far behind the leader: use another member";

/**
 * Maps each etcd error text to its gRPC status and `ErrorReason`.
 *
 * The reason "verdict" proves that no attempt of a write succeeded. "request is too large", "too many operations",
 * "corrupt cluster" and "database space exceeded" prove no such thing: a member may return them without proposing the
 * write, even if another member accepted an earlier attempt.
 */
export const ETCD_ERRORS = {
  "key is not provided": [STATUS.invalidArgument, "verdict"],
  "key not found": [STATUS.invalidArgument, "verdict"],
  "value is provided": [STATUS.invalidArgument, "verdict"],
  "lease is provided": [STATUS.invalidArgument, "verdict"],
  "too many operations in txn request": [STATUS.invalidArgument],
  "duplicate key given in txn request": [STATUS.invalidArgument, "verdict"],
  "invalid sort option": [STATUS.invalidArgument, "verdict"],
  "request is too large": [STATUS.invalidArgument],
  "given member URLs are invalid": [STATUS.invalidArgument],
  "user name is empty": [STATUS.invalidArgument, "noUser"],
  "role name is empty": [STATUS.invalidArgument, "verdict"],
  "authentication failed, invalid user ID or password": [STATUS.invalidArgument],
  "invalid auth management": [STATUS.invalidArgument, "verdict"],
  "mvcc: required revision has been compacted": [STATUS.outOfRange, "verdict"],
  "mvcc: required revision is a future revision": [STATUS.outOfRange, "verdict"],
  "too large lease TTL": [STATUS.outOfRange, "verdict"],
  "requested lease not found": [STATUS.notFound, "verdict"],
  "lease already exists": [STATUS.failedPrecondition, "verdict"],
  "user name already exists": [STATUS.failedPrecondition, "verdict"],
  "user name not found": [STATUS.failedPrecondition, "verdict"],
  "role name already exists": [STATUS.failedPrecondition, "verdict"],
  "role name not found": [STATUS.failedPrecondition, "verdict"],
  "role is not granted to the user": [STATUS.failedPrecondition, "verdict"],
  "permission is not granted to the role": [STATUS.failedPrecondition, "verdict"],
  "root user does not exist": [STATUS.failedPrecondition, "verdict"],
  "root user does not have root role": [STATUS.failedPrecondition, "verdict"],
  "authentication is not enabled": [STATUS.failedPrecondition],
  "permission denied": [STATUS.permissionDenied],
  "invalid auth token": [STATUS.unauthenticated, "invalidToken"],
  "mvcc: database space exceeded": [STATUS.resourceExhausted, "noSpace"],
  "too many requests": [STATUS.resourceExhausted, "overloaded"],
  "corrupt cluster": [STATUS.dataLoss],
  "member not found": [STATUS.notFound],
  "member ID already exist": [STATUS.failedPrecondition],
  "Peer URLs already exists": [STATUS.failedPrecondition],
  "too many learner members in cluster": [STATUS.failedPrecondition],
  "can only promote a learner member": [STATUS.failedPrecondition],
  "can only promote a learner member which is in sync with leader": [STATUS.failedPrecondition],
  // etcd's server returns UNKNOWN for this error, although its client library defines another code.
  "re-configuration failed due to not enough started members": [STATUS.unknown],
  "bad leader transferee": [STATUS.failedPrecondition],
  "unhealthy cluster": [STATUS.unavailable],
  "not leader": [STATUS.failedPrecondition],
  "no leader": [STATUS.unavailable],
  "leader changed": [STATUS.unavailable],
  "request timed out": [STATUS.unavailable],
  "request timed out, possibly due to previous leader failure": [STATUS.unavailable, "answerLost"],
  "request timed out, possibly due to connection lost": [STATUS.unavailable],
  "server stopped": [STATUS.unavailable],
  // The remaining errors exist only in RaftKV.
  [STANDBY_ERROR_TEXT]: [STATUS.failedPrecondition],
  [STANDBY_STALE_AUTH_ERROR_TEXT]: [STATUS.unavailable],
  [FAR_BEHIND_ERROR_TEXT]: [STATUS.unavailable, "notProposed"],
  "the cluster is not empty": [STATUS.failedPrecondition, "verdict"],
  "another agent has claimed the standby": [STATUS.failedPrecondition, "verdict"],
  "the changes do not continue those of the standby": [STATUS.failedPrecondition, "verdict"],
} as const satisfies Readonly<Record<string, readonly [status: number, reason?: ErrorReason]>>;

export type EtcdErrorText = keyof typeof ETCD_ERRORS;

export function etcdError(text: EtcdErrorText): GrpcError {
  const [status, reason = "other"] = ETCD_ERRORS[text];
  return grpcErrorWithReason(reason, status, `etcdserver: ${text}`);
}

export function grpcErrorWithReason(reason: ErrorReason, status: number, message: string): GrpcError {
  return new GrpcError(status, message, [], reason);
}

export const NO_CLUSTER_MESSAGE = 'there is no cluster: create one with "raftkv new-cluster 3" or StartRaft';

/** Returns an error's text for users. It adds the causes that etcd's fixed texts do not name. */
export function userFacingErrorText(message: string, reason: ErrorReason | null): string {
  if (reason === "noCluster") return NO_CLUSTER_MESSAGE;
  const text = message.replace(/^etcdserver: /, "");
  return reason === "diskFull"
    ? `${text}: the disk is full. Delete keys and compact, or free disk space`
    : text;
}

/** Converts a decoding error to a gRPC error. The codecs word their errors as etcd does, so the text needs only etcd's prefix. */
export function argumentError(cause: string | RaftKvError): GrpcError {
  const text = describeError(cause);
  if (Object.hasOwn(ETCD_ERRORS, text)) return etcdError(text as EtcdErrorText);
  // grpc-go reports malformed protobuf as INTERNAL, so etcd does too.
  const status = cause instanceof MalformedMessage ? STATUS.internal : STATUS.invalidArgument;
  return grpcErrorWithReason("other", status, `etcdserver: ${text}`);
}

export const ETCD_TEXT_BY_REFUSAL: Readonly<Record<CommandRefusal, EtcdErrorText>> = {
  leaseNotFound: "requested lease not found",
  leaseExists: "lease already exists",
  corrupt: "corrupt cluster",
  standby: STANDBY_ERROR_TEXT,
  notEmpty: "the cluster is not empty",
  superseded: "another agent has claimed the standby",
  misfit: "the changes do not continue those of the standby",
  noSpace: "mvcc: database space exceeded",
  keyNotFound: "key not found",
  compacted: "mvcc: required revision has been compacted",
  futureRevision: "mvcc: required revision is a future revision",
  resultTooLarge: "request is too large",
  userExists: "user name already exists",
  userNotFound: "user name not found",
  roleExists: "role name already exists",
  roleNotFound: "role name not found",
  roleNotGranted: "role is not granted to the user",
  permissionNotGranted: "permission is not granted to the role",
  rootUserMissing: "root user does not exist",
  rootRoleMissing: "root user does not have root role",
  rootNeeded: "invalid auth management",
};
