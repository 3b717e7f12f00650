/** The errors with which a member or a frontend answers a write that it could not complete. */
import { STATUS, type GrpcError } from "../grpc/status.ts";
import { etcdError, grpcErrorWithReason } from "./etcd-errors.ts";

export const NOT_PROPOSED_ERROR = grpcErrorWithReason(
  "notProposed",
  STATUS.deadlineExceeded,
  "context deadline exceeded",
);

export const NO_CLUSTER_ERROR: GrpcError = grpcErrorWithReason(
  "noCluster",
  STATUS.unavailable,
  "etcdserver: no leader",
);

export const DISKS_FULL_ERROR: GrpcError = grpcErrorWithReason(
  "diskFull",
  STATUS.resourceExhausted,
  "etcdserver: mvcc: database space exceeded",
);

/** The error for a write whose outcome can no longer be determined, because the server that should have answered is gone. */
export const ANSWER_LOST_ERROR = etcdError("request timed out, possibly due to previous leader failure");
