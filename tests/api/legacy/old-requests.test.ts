import { expect, test } from "bun:test";
import { encodeCommandAsEtcdRequest } from "../../../src/api/legacy/old-requests.ts";
import type { Command, CommandContent } from "../../../src/engine/kv/commands/command.ts";
import { etcdSchema, resolveSchemaMethod } from "../../../src/net/wire/etcd-schema.ts";

const put = { kind: "put", key: "k", value: null, lease: 7n, wantsFormer: true } as const;
const putRequest = { key: "aw==", lease: "7", prev_kv: true, ignore_value: true };
const alarm = { member: "2", type: 1 };

test.each<[string, CommandContent, object]>([
  ["KV/Put", { kind: "put", key: "k", value: "\xff" }, { key: "aw==", value: "/w==" }],
  ["KV/Put", { kind: "operation", operation: put }, putRequest],
  [
    "KV/DeleteRange",
    {
      kind: "operation",
      operation: { kind: "delete", range: { start: "k", end: null }, wantsFormer: false },
    },
    { key: "aw==", range_end: "AA==" },
  ],
  [
    "KV/Txn",
    { kind: "operation", operation: { kind: "transaction", compare: [], success: [], failure: [put] } },
    { failure: [{ request_put: putRequest }] },
  ],
  ["KV/Compact", { kind: "compact", revision: 5 }, { revision: "5" }],
  ["Lease/LeaseGrant", { kind: "grantLease", lease: -3n, ttlSeconds: 9 }, { ID: "-3", TTL: "9" }],
  ["Lease/LeaseRevoke", { kind: "revokeLease", lease: 3n }, { ID: "3" }],
  [
    "Maintenance/Alarm",
    { kind: "clusterInfo", change: { kind: "alarm", alarm, isActive: false } },
    { action: "DEACTIVATE", memberID: "2", alarm: "NOSPACE" },
  ],
])("a command becomes a request for %s", (name, content, expected) => {
  const [path, request = Buffer.alloc(0)] =
    encodeCommandAsEtcdRequest({ ...content, request: null, routed: null } as Command) ?? [];
  const [service, method = ""] = name.split("/");
  const type = resolveSchemaMethod(etcdSchema(), `etcdserverpb.${service}`, method).resolvedRequestType;
  expect(path).toBe(`/etcdserverpb.${name}`);
  expect(type?.toObject(type.decode(request), { longs: String, enums: String, bytes: String })).toEqual(
    expected,
  );
});
