/** Encodes operations as etcd's requests, and reads their responses (proto/etcd/rpc.proto). It shares no code with the servers' codec. */
import { byteStringOf } from "../../../base/byte-string.ts";
import { unreachable } from "../../../base/assert.ts";
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { TxnComparison, KvOperation } from "../../../engine/kv/txn/transaction.ts";
import { EMPTY_RESPONSE, type ModelResponse } from "../../model/evaluation.ts";
import {
  parseResponseHeader,
  parseKeyValueFields,
  nestedField,
  keyRangeFields,
  type SimEtcdRequest,
} from "./etcd-messages.ts";

/** The kinds of operations, ordered by their field numbers in RequestOp and ResponseOp, from 1. */
const OPERATION_KINDS = ["range", "put", "delete", "transaction"] as const;
const METHOD_BY_OPERATION = {
  range: "KV/Range",
  put: "KV/Put",
  delete: "KV/DeleteRange",
  transaction: "KV/Txn",
} as const;

/** The next four lists mirror etcd's enums. The index of a name is its number in the enum. */
export const SORT_ORDER_NAMES = ["none", "ascending", "descending"] as const;
export const SORT_TARGETS = ["key", "version", "createRevision", "modRevision", "value"] as const;
export const COMPARE_RESULT_NAMES = ["equal", "greater", "less", "notEqual"] as const;
export const COMPARE_TARGETS = ["version", "createRevision", "modRevision", "value", "lease"] as const;

export function operationRequest(operation: KvOperation): SimEtcdRequest {
  return {
    method: METHOD_BY_OPERATION[operation.kind],
    body: encodeMessage(requestFields(operation)),
    operation,
  };
}

function requestFields(operation: KvOperation): readonly Field[] {
  switch (operation.kind) {
    case "range":
      return [
        ...keyRangeFields(operation.range),
        [3, operation.limit],
        [4, operation.revision],
        [5, SORT_ORDER_NAMES.indexOf(operation.order)],
        [6, SORT_TARGETS.indexOf(operation.sortBy)],
        [7, Number(operation.serializable)],
        [8, Number(operation.keysOnly)],
        [9, Number(operation.countOnly)],
        [10, operation.minModRevision],
        [11, operation.maxModRevision],
        [12, operation.minCreateRevision],
        [13, operation.maxCreateRevision],
      ];
    case "put":
      return [
        [1, operation.key],
        [2, byteStringOf(operation.value ?? "")],
        [3, operation.lease ?? 0],
        [4, Number(operation.wantsFormer)],
        [5, Number(operation.value === null)],
        [6, Number(operation.lease === null)],
      ];
    case "delete":
      return [...keyRangeFields(operation.range), [3, Number(operation.wantsFormer)]];
    case "transaction":
      return [
        ...operation.compare.map(comparisonToProtoField),
        ...operation.success.map((each) => nestedField(2, operationField(each))),
        ...operation.failure.map((each) => nestedField(3, operationField(each))),
      ];
    default:
      return unreachable(operation);
  }
}

function operationField(operation: KvOperation): Field {
  return nestedField(1 + OPERATION_KINDS.indexOf(operation.kind), ...requestFields(operation));
}

function comparisonToProtoField({ range, field, relation, operand }: TxnComparison): Field {
  const target = COMPARE_TARGETS.indexOf(field);
  return nestedField(
    1,
    [1, COMPARE_RESULT_NAMES.indexOf(relation)],
    [2, target],
    [4 + target, typeof operand === "object" ? byteStringOf(operand) : operand],
    ...keyRangeFields(range, 3, 64),
  );
}

/** Decodes a response into the model's form. If `kind` is null, only the header is read. */
export function decodeModelResponse(kind: KvOperation["kind"] | null, fields: ProtoFields): ModelResponse {
  const response = { ...EMPTY_RESPONSE, revision: parseResponseHeader(fields).revision };
  switch (kind) {
    case null:
      return response;
    case "range":
      return {
        ...response,
        pairs: fields.repeatedMessageField(2).map(parseKeyValueFields),
        more: fields.integerField(3) !== 0,
        count: fields.integerField(4),
      };
    case "put":
      return { ...response, pairs: fields.repeatedMessageField(2).map(parseKeyValueFields) };
    case "delete":
      return {
        ...response,
        count: fields.integerField(2),
        pairs: fields.repeatedMessageField(3).map(parseKeyValueFields),
      };
    case "transaction": {
      const responses = fields
        .repeatedMessageField(3)
        .flatMap((each) =>
          OPERATION_KINDS.flatMap((inner, at) =>
            each.repeatedMessageField(1 + at).map((found) => decodeModelResponse(inner, found)),
          ),
        );
      return { ...response, succeeded: fields.integerField(2) !== 0, responses };
    }
    default:
      return unreachable(kind);
  }
}
