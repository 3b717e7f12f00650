/** Converts a failed grpc-js attempt to the KvError that SDK users get. */
import type { ServiceError } from "@grpc/grpc-js";
import { classifyErrorStatus, errorStatusOf, type ErrorClassification } from "./classify.ts";
import { userFacingErrorText } from "../../net/wire/etcd-errors.ts";
import { KvError } from "./errors.ts";

export interface AttemptFailure extends Omit<ErrorClassification, "code"> {
  readonly error: KvError;
}

export function toAttemptFailure(
  cause: ServiceError,
  { address, isRaftKv }: { readonly address: string; readonly isRaftKv: boolean },
): AttemptFailure {
  const ending = errorStatusOf(cause);
  const { code, writeEffect, remedy } = classifyErrorStatus(ending, isRaftKv);
  return {
    error: new KvError(code, `${address}: ${userFacingErrorText(cause.details, ending.reason)}`, { cause }),
    writeEffect,
    remedy,
  };
}

/**
 * Returns the failure for a response with an unexpected cluster id. An endpoint's cluster id is checked before a write
 * is sent. So a write fails this way only if the cluster behind a frontend is replaced between the check and the write.
 */
export function clusterIdMismatchFailure(address: string): AttemptFailure {
  const why = `${address} is of another cluster than before. If the cluster was restored or replaced, connect again`;
  return { error: new KvError("clusterChanged", why), writeEffect: "unknownEver", remedy: "otherMember" };
}
