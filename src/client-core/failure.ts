/** The failure of one attempt over grpc-js, as programs see it. */
import type { ServiceError } from "@grpc/grpc-js";
import { classify, endingOf, type Meaning } from "./meaning.ts";
import { explanationOf } from "../net/wire/etcd-errors.ts";
import { KvError } from "./errors.ts";

export interface Failure extends Omit<Meaning, "code"> {
  readonly error: KvError;
}

export function failureOf(
  cause: ServiceError,
  { address, isRaftKv }: { readonly address: string; readonly isRaftKv: boolean },
): Failure {
  const ending = endingOf(cause);
  const { code, effect, remedy } = classify(ending, isRaftKv);
  return {
    error: new KvError(code, `${address}: ${explanationOf(cause.details, ending.reason)}`, { cause }),
    effect,
    remedy,
  };
}

/** A write gets this answer only if a frontend has replaced its cluster since the call before. */
export function otherCluster(address: string): Failure {
  const why = `${address} is of another cluster than before. If the cluster was restored or replaced, connect again`;
  return { error: new KvError("clusterChanged", why), effect: "unknownEver", remedy: "otherMember" };
}
