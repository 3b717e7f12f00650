/** Single attempts at reading and writing keys with raft.proto or etcd's API, and what their answers say about their effect. */
import type { Field } from "../../../base/protobuf/message-writer.ts";
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { ClientAssignedRequestId, KeyValueToPut } from "../../../engine/kv/commands/command.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { isUnknownOutcome } from "./etcd-call.ts";
import { etcdRequest, nestedField, type SimEtcdRequest } from "./etcd-messages.ts";
import { hasLostRevision } from "./key-lister.ts";

export type ClientAnswer =
  /** `response` is null if the state machine has refused the write. */
  | { readonly kind: "done"; readonly response: ProtoFields | null }
  /** The call had no effect. `leaderId` is the leader, if the server has named it. */
  | { readonly kind: "refused"; readonly leaderId: MemberId | null }
  /** The write may take effect, now or later. */
  | { readonly kind: "unknown" };

/** The leader serves "KeyValueStore". Every member and frontend serves "FrontEnd". */
export type NativeService = "KeyValueStore" | "FrontEnd";

const LINEARIZABLE = 1;
const UNKNOWN_OUTCOME_CODE = 4;

export function nativePutRequest(
  service: NativeService,
  writes: readonly KeyValueToPut[],
  ids: ClientAssignedRequestId | null,
): SimEtcdRequest {
  const { clientId = 0, requestId = 0 } = ids ?? {};
  const pairs = writes.map(({ key, value }): readonly Field[] => [
    [1, key],
    [2, value],
  ]);
  const [only] = pairs.length === 1 ? pairs : [];
  return only === undefined
    ? etcdRequest(
        `raft.${service}/PutMany`,
        ...pairs.map((pair) => nestedField(1, ...pair)),
        [2, clientId],
        [3, requestId],
      )
    : etcdRequest(`raft.${service}/Put`, ...only, [3, clientId], [4, requestId]);
}

export function nativeDeleteRequest(key: string, ids: ClientAssignedRequestId | null): SimEtcdRequest {
  return etcdRequest("raft.FrontEnd/Delete", [1, key], [2, ids?.clientId ?? 0], [3, ids?.requestId ?? 0]);
}

export function nativeGetRequest(service: NativeService, key: string): SimEtcdRequest {
  return etcdRequest(`raft.${service}/Get`, [1, key], [16, LINEARIZABLE]);
}

/** Returns the value in the reply to a Get, which is a `Reply` or a `KeyValue`. */
export function valueInGetReply(service: NativeService, reply: ProtoFields): string | null {
  const [value, found] = service === "FrontEnd" ? [3, 17] : [2, 18];
  return reply.integerField(found) === 0 ? null : reply.byteStringField(value);
}

export function classifyAnswer(
  { method }: SimEtcdRequest,
  answer: ProtoFields | GrpcError | null,
): ClientAnswer {
  if (answer === null) return { kind: "unknown" };
  if (answer instanceof GrpcError) {
    if (answer.message.endsWith("key not found")) return { kind: "done", response: null };
    return isUnknownOutcome(answer) ? { kind: "unknown" } : { kind: "refused", leaderId: null };
  }
  // `Reply` and `GenericResponse` have the code in field 16, and the latter the leader in field 17.
  const code = method.startsWith("raft.") ? answer.integerField(16) : 0;
  if (code === 0 || (method === "raft.FrontEnd/List" && hasLostRevision(answer)))
    return { kind: "done", response: answer };
  if (code === UNKNOWN_OUTCOME_CODE) return { kind: "unknown" };
  return { kind: "refused", leaderId: method.includes("KeyValueStore") ? answer.integerField(17) : null };
}
