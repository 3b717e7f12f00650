import { GrpcError, STATUS } from "../../net/grpc/status.ts";

/**
 * Unwinds whatever has read a damaged value. A real process exits there, and its clients learn nothing. So for the services this
 * is the error of an unknown outcome.
 */
export const PROCESS_END = new GrpcError(STATUS.unavailable, "etcdserver: request timed out");
