import { expect, test } from "bun:test";
import { MessageCursor, int64ToNearestNumber } from "../../../src/base/protobuf/message-cursor.ts";
import * as constants from "../../../src/engine/kv/txn/etcd-fields.ts";
import { encodeFields, fieldDecoder, messageDecoder } from "../../../src/net/wire/etcd-codec.ts";
import { etcdSchema } from "../../../src/net/wire/etcd-schema.ts";
import { decodeWithinLimits } from "../../../src/net/requests/request-cursor.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";

test("the field numbers of the hand-written codecs are those of proto/etcd", () => {
  const { RESPONSE_HEADER_FIELD: HEADER, ...messages } = constants;
  for (const [name, numbers] of Object.entries(messages)) {
    const type = etcdSchema().lookupType(
      name
        .replace(/_FIELDS$/, "")
        .toLowerCase()
        .replaceAll(/(?:^|_)(\w)/g, (_, letter: string) => letter.toUpperCase()),
    );
    const declared = Object.fromEntries(type.fieldsArray.map((field) => [field.name, field.id]));
    expect<object>("header" in declared ? { header: HEADER, ...numbers } : numbers).toEqual(declared);
  }
});

test("a message is encoded as protobufjs does it", () => {
  const member = { ID: 2n ** 64n - 3n, name: "a", peerURLs: ["x", "y"], isLearner: true };
  const type = etcdSchema().lookupType("MemberAddResponse");
  const plain = { ...member, ID: String(member.ID) };
  const expected = type.encode(type.fromObject({ member: plain, members: [{}, plain] })).finish();
  expect(encodeFields("MemberAddResponse", { member, members: [{}, member] })).toEqual(Buffer.from(expected));
});

test("ids of 64 bits, and strings that are not UTF-8, stay as they are", () => {
  const update = { ID: 2n ** 64n - 3n, peerURLs: ["\xff\xfe", "b"] };
  const decode = messageDecoder("MemberUpdateRequest");
  const bytes = encodeFields("MemberUpdateRequest", update);
  expect([decode(new MessageCursor(bytes)), decode(new MessageCursor(bytes))]).toEqual([update, update]);
  const revoke = encodeFields("LeaseRevokeRequest", { ID: 1n - 2n ** 63n });
  expect(fieldDecoder("LeaseRevokeRequest", "ID")(new MessageCursor(revoke))).toBe(1n - 2n ** 63n);
});

test("an absent message differs from an empty one, and a malformed one is refused", () => {
  const decode = messageDecoder("ResignRequest");
  const of = (...bytes: number[]): unknown => decode(new MessageCursor(Buffer.from(bytes))).leader;
  // The last one has the field with the wire type of an integer.
  expect([of(), of(10, 0), of(8, 1)]).toEqual([null, { name: "", key: "", rev: 0n, lease: 0n }, null]);
  expect(() => of(10, 5, 1)).toThrow("a message is malformed");
});

test("zero is left out, except in a oneof, and transactions can be nested", () => {
  expect(encodeFields("LeaseGrantRequest", { TTL: 0, ID: 0n })).toHaveLength(0);
  const bytes = encodeFields("TxnRequest", {
    success: [{ request_txn: { compare: [{ mod_revision: 0 }] } }],
  });
  const { success } = messageDecoder("TxnRequest")(new MessageCursor(bytes));
  expect(success[0]?.request_txn?.compare[0]?.mod_revision).toBe(0n);
});

test("the limit on the work for a request also counts the fields of nested messages", () => {
  const request = encodeMessage([[1, Buffer.alloc(1_000_000, Buffer.of(24, 1))]]);
  expect(() => decodeWithinLimits(request, messageDecoder("ResignRequest"))).toThrow("request is too large");
});

test("the largest revision stays positive as a number", () => {
  const bytes = encodeFields("CompactionRequest", { revision: int64ToNearestNumber(2n ** 63n - 1n) });
  expect(decodeWithinLimits(bytes, fieldDecoder("CompactionRequest", "revision"))).toBeGreaterThan(0n);
});
