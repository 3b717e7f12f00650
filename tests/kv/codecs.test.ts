import { expect, test } from "bun:test";
import { loadSync } from "protobufjs";
import { decodeCommand, encodeCommand } from "../../src/kv/command-codec.ts";
import { encodeResult } from "../../src/kv/transaction-codec.ts";
import { put } from "./command-arbitrary.ts";

test("C1: commands survive their encoding, with the ids that mark a retry", () => {
  const command = put("k", "v", { request: [1, 2], routed: [3, 5, 4] });
  expect(decodeCommand(encodeCommand(command))).toEqual(command);
});

test("protobufjs reads every field of a result, with the definitions of etcd", () => {
  const numbers = { createRevision: 2, modRevision: 3, version: 4 };
  const version = { key: "k", value: "v", ...numbers, lease: 5n, change: 1 };
  const bytes = encodeResult({
    kind: "transaction",
    succeeded: true,
    results: [
      { kind: "range", revision: 7, versions: [version], more: true, count: 6 },
      { kind: "put", revision: 7, former: version },
      { kind: "delete", revision: 7, former: [version], count: 1 },
    ],
  });
  const type = loadSync(`${import.meta.dir}/../../proto/etcd/rpc.proto`).lookupType("TxnResponse");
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
