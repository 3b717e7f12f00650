/** The errors of etcd. Its clients compare the texts as well as the codes. */
import type { CommandRefusal } from "../../engine/kv/commands/command.ts";
import { GrpcError, STATUS } from "../grpc/status.ts";

const STATUS_OF = {
  "key is not provided": STATUS.invalidArgument,
  "key not found": STATUS.invalidArgument,
  "value is provided": STATUS.invalidArgument,
  "lease is provided": STATUS.invalidArgument,
  "too many operations in txn request": STATUS.invalidArgument,
  "duplicate key given in txn request": STATUS.invalidArgument,
  "invalid sort option": STATUS.invalidArgument,
  "request is too large": STATUS.invalidArgument,
  "given member URLs are invalid": STATUS.invalidArgument,
  "user name is empty": STATUS.invalidArgument,
  "role name is empty": STATUS.invalidArgument,
  "authentication failed, invalid user ID or password": STATUS.invalidArgument,
  "invalid auth management": STATUS.invalidArgument,
  "mvcc: required revision has been compacted": STATUS.outOfRange,
  "mvcc: required revision is a future revision": STATUS.outOfRange,
  "too large lease TTL": STATUS.outOfRange,
  "requested lease not found": STATUS.notFound,
  "lease already exists": STATUS.failedPrecondition,
  "user name already exists": STATUS.failedPrecondition,
  "user name not found": STATUS.failedPrecondition,
  "role name already exists": STATUS.failedPrecondition,
  "role name not found": STATUS.failedPrecondition,
  "role is not granted to the user": STATUS.failedPrecondition,
  "permission is not granted to the role": STATUS.failedPrecondition,
  "root user does not exist": STATUS.failedPrecondition,
  "root user does not have root role": STATUS.failedPrecondition,
  "authentication is not enabled": STATUS.failedPrecondition,
  "permission denied": STATUS.permissionDenied,
  "invalid auth token": STATUS.unauthenticated,
  "mvcc: database space exceeded": STATUS.resourceExhausted,
  "too many requests": STATUS.resourceExhausted,
  "corrupt cluster": STATUS.dataLoss,
  "member not found": STATUS.notFound,
  "member ID already exist": STATUS.failedPrecondition,
  "Peer URLs already exists": STATUS.failedPrecondition,
  "too many learner members in cluster": STATUS.failedPrecondition,
  "can only promote a learner member": STATUS.failedPrecondition,
  "can only promote a learner member which is in sync with leader": STATUS.failedPrecondition,
  // As etcd answers it, although its clients know another code.
  "re-configuration failed due to not enough started members": STATUS.unknown,
  "bad leader transferee": STATUS.failedPrecondition,
  "unhealthy cluster": STATUS.unavailable,
  "not leader": STATUS.failedPrecondition,
  "no leader": STATUS.unavailable,
  "leader changed": STATUS.unavailable,
  "request timed out": STATUS.unavailable,
  "request timed out, possibly due to previous leader failure": STATUS.unavailable,
  "request timed out, possibly due to connection lost": STATUS.unavailable,
  "server stopped": STATUS.unavailable,
} as const;

export type EtcdErrorText = keyof typeof STATUS_OF;

export function etcdError(text: EtcdErrorText): GrpcError {
  return new GrpcError(STATUS_OF[text], `etcdserver: ${text}`);
}

/** The outcome of a write is unknown, and stays so: the server that would have answered is gone. */
export const ANSWER_LOST = etcdError("request timed out, possibly due to previous leader failure");

/** Returns the error for arguments that the codec refuses: its messages are texts of etcd. */
export function argumentError(message: string): GrpcError {
  // As grpc-go answers a broken protobuf.
  const status = message.startsWith("a message is malformed") ? STATUS.internal : STATUS.invalidArgument;
  return new GrpcError(status, `etcdserver: ${message}`);
}

export const REFUSALS: Readonly<Record<CommandRefusal, EtcdErrorText>> = {
  leaseNotFound: "requested lease not found",
  leaseExists: "lease already exists",
  corrupt: "corrupt cluster",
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
