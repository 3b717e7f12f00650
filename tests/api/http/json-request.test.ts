/** I5: requests in JSON are read as they were meant, or refused. */
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { nativeSchema } from "../../../src/net/wire/definition.ts";
import { etcdSchema } from "../../../src/net/wire/etcd-schema.ts";
import { jsonToProtobuf } from "../../../src/api/http/json-request.ts";
import { parseJsonSequence, type Json } from "../../../src/api/http/json-text.ts";

function read(name: string, text: string | Buffer): unknown {
  const type = etcdSchema().lookupType(`etcdserverpb.${name}Request`);
  const bytes = Buffer.concat(jsonToProtobuf(type, Buffer.from(text)));
  return type.toObject(type.decode(bytes), { longs: String, bytes: String });
}

test.each([
  ["9007199254740993", "9007199254740993"],
  ["9.007199254740993e15", "9007199254740993"],
  ["9223372036854775807", "9223372036854775807"],
  ["-9223372036854775808", "-9223372036854775808"],
  ["1E+2", "100"],
  ["-0.0100e2", "-1"],
  ["0e999", undefined],
])("the integer %s is exact, with and without quotes", (text, lease) => {
  for (const value of [text, `"${text}"`]) expect(read("Put", `{"lease":${value}}`)).toEqual({ lease });
});

test("anything else is no integer", () => {
  const texts = ["zz", "", " 1", "1\\n", "+1", "01", "0x10", "1.", "1,2", "NaN"].map((text) => `"${text}"`);
  const numbers = ["1.5", "1.0000000000000000001", "1e999999999", "1e-999999999", 2n ** 63n, -1n - 2n ** 63n];
  for (const value of [...texts, ...numbers, "true"])
    expect(() => read("Put", `{"lease":${value}}`)).toThrow("lease must be a whole number");
});

test.each<[string, string, object]>([
  ["MemberRemove", '{"ID":18446744073709551615}', { ID: "18446744073709551615" }],
  ["Put", " ", {}],
  ["Put", '{"key":"_-8","value":"YWFh\\nYQ=="}', { key: "/+8=", value: "YWFhYQ==" }],
  ["Put", '{"prevKv":true,"ignore_value":false,"lease":null,"x":1,"x":[{}]}', { prev_kv: true }],
  ["Range", '{"sort_order":"descend","sortTarget":"MOD"}', { sort_order: 2, sort_target: 3 }],
  ["WatchCreate", '{"filters":["NODELETE",0]}', { filters: [1, 0] }],
  ["Txn", '{"compare":[{"version":0,"value":null},{}],"success":null}', { compare: [{ version: "0" }, {}] }],
  ["MemberAdd", '{"peerURLs":["é\\"\\\\",""]}', { peerURLs: ['é"\\', ""] }],
])("%s %s is understood", (name, text, expected) => {
  expect(read(name, text)).toEqual(expected);
});

test.each<[string, string, string | Buffer]>([
  ["ID must be a whole number from 0", "MemberRemove", '{"ID":-1}'],
  ["prev_kv must be true or false", "Put", '{"prev_kv":"false"}'],
  ["key must be base64", "Put", '{"key":"Y Q=="}'],
  ["value must be base64", "Put", '{"value":"_+8="}'],
  ["lease is given twice", "Put", '{"lease":1,"lease":null}'],
  ["prev_kv is given twice", "Put", '{"prev_kv":true,"prevKv":true}'],
  ["the request must be an object", "Put", "null"],
  ["character 12: expected a name", "Put", '{"lease":1,}'],
  ["expected a complete string", "Put", '{"key":"YQ'],
  ["more than 500 levels", "Put", "[".repeat(501)],
  ["sort_order must be a whole number", "Range", '{"sort_order":4294967297}'],
  ["sort_order must be one of NONE, ASCEND, DESCEND", "Range", '{"sort_order":true}'],
  ["sort_order must be one of", "Range", '{"sort_order":"toString"}'],
  ["compare[0].target must be one of", "Txn", '{"compare":[{"target":"MOD_REVISION"}]}'],
  ["success must be an array", "Txn", '{"success":{}}'],
  ["success[1] must be an object", "Txn", '{"success":[{},null]}'],
  ["compare[0].version cannot be given together with lease", "Txn", '{"compare":[{"version":1,"lease":1}]}'],
  ["name must be a string", "AuthRoleAdd", '{"name":1}'],
  ["valid Unicode", "AuthRoleAdd", '{"name":"\\ud800"}'],
  ["not valid UTF-8", "AuthRoleAdd", Buffer.from('{"name":"\xff"}', "latin1")],
])("a request is refused with: %s", (message, name, text) => {
  expect(() => read(name, text)).toThrow(message);
});

test("server 0 in an optional field is not taken for nobody", () => {
  const { requestType = "" } =
    nativeSchema().lookupService("raft.FrontEnd").methods["TransferLeadership"] ?? {};
  expect(jsonToProtobuf(nativeSchema().lookupType(requestType), Buffer.from('{"to":0}'))).toEqual([
    Buffer.from([8, 0]),
  ]);
});

function plain(json: Json): unknown {
  if (json.kind === "object")
    return Object.fromEntries(json.members.map(([name, value]) => [name, plain(value)]));
  if (json.kind === "array") return json.items.map(plain);
  if ("text" in json) return json.kind === "string" ? json.text : Number(json.text);
  return JSON.parse(json.kind);
}

function orNull(parse: () => unknown): unknown {
  try {
    return parse();
  } catch {
    return null;
  }
}

test("the parser agrees with JSON.parse, also when a character is missing", async () => {
  const agrees = fc.property(fc.json(), fc.nat(), (json, position) => {
    const at = position % json.length;
    for (const value of [json, json.slice(0, at) + json.slice(at + 1)]) {
      const text = `{ "a" :\n${value} }`;
      expect(orNull(() => parseJsonSequence(text).map(plain))).toEqual(orNull(() => [JSON.parse(text)]));
    }
  });
  await fc.assert(agrees, { numRuns: 300 });
});
