import { expect, test } from "bun:test";
import { loadSync } from "protobufjs";
import { MessageCursor } from "../../../../src/base/protobuf/message-cursor.ts";
import { MessageWriter, encodeMessage, type Field } from "../../../../src/base/protobuf/message-writer.ts";
import {
  validateEncodedCommand,
  decodeCommand,
  decodeForApplying,
  encodeCommand,
  revokedLeaseOf,
} from "../../../../src/engine/kv/commands/command-codec.ts";
import type { CommandContent } from "../../../../src/engine/kv/commands/command.ts";
import { encodeResult, writeKeyValueField } from "../../../../src/engine/kv/txn/result-codec.ts";
import { decodeOperation } from "../../../../src/engine/kv/txn/transaction-codec.ts";
import type { KvOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { routedCall } from "../command-arbitrary.ts";
import { listOf } from "../stores.ts";

/** A field that no message has. If a decoder does not skip it, its content is invalid. */
const UNKNOWN: Field = [99, "\xff\xff"];

/** Returns a field with a message that also has an unknown field. */
function nested(number: number, ...fields: Field[]): Field {
  return [number, encodeMessage([UNKNOWN, ...fields])];
}

function operationOf(...fields: Field[]): KvOperation {
  return decodeOperation(new MessageCursor(encodeMessage([UNKNOWN, ...fields])));
}

test.each<CommandContent>([
  { kind: "put", key: "k", value: "v" },
  { kind: "putMany", writes: [{ key: "k", value: "v" }] },
  { kind: "operation", operation: { kind: "delete", range: { start: "a", end: "b" }, wantsFormer: true } },
  { kind: "grantLease", lease: -7n, ttlSeconds: 60 },
  { kind: "revokeLease", lease: 2n ** 62n },
  {
    kind: "leaseTimes",
    savedTtls: [
      { id: -7n, grantIndex: 9, remainingSeconds: 870 },
      { id: 2n ** 62n, grantIndex: 0, remainingSeconds: null },
    ],
  },
  { kind: "compact", revision: 9 },
])("C1: a command $kind survives its encoding, with the ids that mark a retry", (content) => {
  for (const ids of [
    { request: null, routed: null },
    { request: { clientId: 1, requestId: 0 }, routed: routedCall(3, 5, 4) },
    { request: { clientId: 0, requestId: 2 }, routed: routedCall(3, 1, 1) },
  ]) {
    const bytes = Buffer.concat([encodeMessage([UNKNOWN]), encodeCommand({ ...content, ...ids })]);
    validateEncodedCommand(bytes);
    expect(decodeCommand(bytes)).toEqual({ ...content, ...ids });
  }
});

test.each<[string, ...Field[]]>([
  ["batch of an entry is empty", [16, 3]],
  ["no operation", [16, 4]],
  ["no operation", [16, 4], nested(23, nested(1, [1, "a range"]))],
  ["no change of users", [16, 8]],
  ["change 99 of users", [16, 8], nested(27, [1, 99])],
  ["access 3", [16, 8], nested(27, [1, 9], [8, 3])],
  ["no change of a member", [16, 9]],
  ["kind 99", [16, 99]],
  ["clientId must", [4, 2n ** 53n]],
  ["requestId must", [5, 2n ** 53n]],
  ["routerId must", [17, 2n ** 53n]],
  ["routerCall must", [18, 2n ** 53n]],
  ["routerPending must", [20, 2n ** 53n]],
  ["routerPending is 0", [17, 1], [18, 1]],
  ["routerPending is 2", [17, 1], [18, 1], [20, 2]],
])("I2: an invalid command is refused: %s", (why, ...fields) => {
  for (const read of [validateEncodedCommand, decodeCommand])
    expect(() => read(encodeMessage(fields))).toThrow(why);
});

test.each<[string, Field]>([
  ["key not found", UNKNOWN],
  ["invalid sort option", nested(1, [1, "k"], [5, 3])],
  ["invalid sort option", nested(1, [1, "k"], [6, 5])],
  ["value is provided", nested(2, [1, "k"], [2, "v"], [5, 1])],
  ["lease is provided", nested(2, [1, "k"], [3, 7], [6, 1])],
  ["unknown comparison", nested(4, nested(1, [3, "k"], [1, 4]))],
  ["unknown comparison", nested(4, nested(1, [3, "k"], [2, 5]))],
])("I2: an invalid operation is refused: %s", (why, field) => {
  expect(() => operationOf(field)).toThrow(why);
});

test("unknown fields of deletions and batches are skipped", () => {
  expect(operationOf(nested(3, [1, "a"], [2, "b"]))).toMatchObject({ range: { start: "a", end: "b" } });
  const batch = encodeMessage([[16, 3], nested(21, nested(1, [1, "k"], [2, "v"]))]);
  expect(decodeCommand(batch)).toMatchObject({ writes: [{ key: "k", value: "v" }] });
});

test.each([
  ["version", 0],
  ["createRevision", 1],
  ["modRevision", 2],
])("a comparison of %s has its own operand", (field, target) => {
  const comparison = nested(1, [2, target], [3, "k"], [4, 10], [5, 11], [6, 12]);
  expect(operationOf(nested(4, comparison))).toMatchObject({ compare: [{ field, operand: 10 + target }] });
});

test("the versions of a range keep their order, and are the same bytes when they are encoded one by one", () => {
  const versions = listOf(
    [..."ab"].map((key) => ({
      key,
      value: "v",
      createRevision: 2,
      modRevision: 2,
      version: 1,
      lease: 0n,
    })),
  );
  expect(encodeResult({ kind: "range", revision: 2, versions, more: false, count: 0 })).toEqual(
    Buffer.concat(
      Array.from(versions, (version) => {
        const writer = new MessageWriter();
        writeKeyValueField(writer, 2, version);
        return writer.toBuffer(0);
      }),
    ),
  );
});

test("protobufjs reads every field of a result, with the definitions of etcd", () => {
  const numbers = { createRevision: 2, modRevision: 3, version: 4 };
  const versions = listOf([{ key: "k", value: "v", ...numbers, lease: 5n }]);
  const bytes = encodeResult({
    kind: "transaction",
    succeeded: true,
    results: [
      { kind: "range", revision: 7, versions, more: true, count: 6 },
      { kind: "put", revision: 7, previousVersions: versions },
      { kind: "delete", revision: 7, previousVersions: versions, count: 1 },
    ],
  });
  const type = loadSync(`${import.meta.dir}/../../../../proto/etcd/rpc.proto`).lookupType("TxnResponse");
  const header = { revision: 7 };
  const kv = { key: Buffer.from("k"), value: Buffer.from("v"), ...numbers, lease: 5 };
  expect(type.toObject(type.decode(bytes), { longs: Number })).toEqual({
    succeeded: true,
    responses: [
      { responseRange: { header, kvs: [kv], more: true, count: 6 } },
      { responsePut: { header, prevKv: kv } },
      { responseDeleteRange: { header, prevKvs: [kv], deleted: 1 } },
    ],
  });
});

test.each([1, 100])("a transaction of %d puts is applied as it is encoded", (length) => {
  const put = { kind: "put", key: "k", value: "v", lease: 0n, wantsFormer: false } as const;
  const operation = {
    kind: "transaction",
    compare: [],
    success: Array.from({ length }, () => put),
    failure: [],
  } as const;
  const command = {
    kind: "operation",
    operation,
    request: null,
    routed: { routerId: 1, routerCall: 2, pending: 2 },
  } as const;
  const bytes = encodeCommand(command);
  expect(validateEncodedCommand(bytes)).toBe("operation");
  expect(decodeForApplying(bytes)).toEqual(command);
});

test("only a revocation names a revoked lease", () => {
  const common = { lease: 7n, request: null, routed: null };
  expect(revokedLeaseOf(encodeCommand({ kind: "revokeLease", ...common }))).toBe(7n);
  expect(revokedLeaseOf(encodeCommand({ kind: "grantLease", ttlSeconds: 5, ...common }))).toBeNull();
});
