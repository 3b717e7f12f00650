import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { readImportFile } from "../../src/backup/import-file.ts";
import { LineError } from "../../src/backup/records.ts";

/** As etcdctl 3.7.4 writes it. "empty" has no value, and "held" has a lease. */
const ETCD =
  '{"header":{"cluster_id":14841639068965178418,"member_id":10276657743932975437,"revision":4,"raft_term":2},"kvs":[' +
  '{"key":"YS9i","create_revision":2,"mod_revision":2,"version":1,"value":"dGVzdA=="},' +
  '{"key":"ZW1wdHk=","create_revision":3,"mod_revision":3,"version":1},' +
  '{"key":"aGVsZA==","create_revision":4,"mod_revision":4,"version":1,"value":"/wA=","lease":7587883592093419524}' +
  '],"count":3}\n';

const CONSUL_RECORDS = [
  { key: "a/b", flags: 0, value: "dGVzdA==" },
  { key: "empty", flags: 0, value: "" },
  { key: "held", flags: 42, value: "/wA=" },
];
const CONSUL = `${JSON.stringify(CONSUL_RECORDS, null, "\t")}\n`;

const PAIRS = [
  ["a/b", "test"],
  ["empty", ""],
  ["held", "\xff\0"],
];

interface Outcome {
  readonly pairs: string[][];
  readonly warnings: string[];
  error: string | null;
}

async function read(text: string | Uint8Array, chunkBytes: number = 5): Promise<Outcome> {
  const bytes = Buffer.from(text);
  const outcome: Outcome = { pairs: [], warnings: [], error: null };
  async function* chunks(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < bytes.length; at += chunkBytes) yield bytes.subarray(at, at + chunkBytes);
  }
  try {
    for await (const lines of readImportFile(chunks(), (warning) => outcome.warnings.push(warning))) {
      outcome.pairs.push(...lines.map(({ key, value }) => [key, value]));
    }
  } catch (error) {
    if (!(error instanceof LineError)) throw error;
    outcome.error = `${error.lineNumber}: ${error.message}`;
  }
  return outcome;
}

test("the exports of etcd and Consul are decoded, and what they lose is reported", async () => {
  expect(await read(ETCD)).toEqual({ pairs: PAIRS, warnings: [], error: null });
  const flags = "keys whose Consul flags were dropped: 1";
  expect(await read(CONSUL)).toEqual({ pairs: PAIRS, warnings: [flags], error: null });
});

test("they are also read after jq, an editor or PowerShell has rewritten them", async () => {
  const { header, kvs, count } = JSON.parse(ETCD);
  for (const text of [
    JSON.stringify({ count, header, kvs }, null, 2),
    JSON.stringify(kvs),
    kvs.map((each: unknown) => JSON.stringify(each)).join("\n"),
    CONSUL_RECORDS.map((each) => JSON.stringify(each, null, 2)).join("\n"),
    `\uFEFF\r\n${CONSUL.replaceAll("\n", "\r\n")}`,
    Buffer.from(`\uFEFF${ETCD}`, "utf16le"),
    Buffer.from(`\uFEFF${CONSUL}`, "utf16le").swap16(),
  ]) {
    expect(await read(text)).toMatchObject({ pairs: PAIRS, error: null });
  }
  expect((await read(ETCD + ETCD + CONSUL)).pairs).toEqual([...PAIRS, ...PAIRS, ...PAIRS]);
});

test("an empty store is no error, and a part of a store gets a warning", async () => {
  for (const text of ["", "[]\n", '{"header":{"revision":1}}\n']) {
    expect(await read(text)).toEqual({ pairs: [], warnings: [], error: null });
  }
  const { warnings } = await read(ETCD.replace('"count":3', '"more":true,"count":9'));
  expect(warnings).toContain("the file has only 3 of the 9 keys that etcd has counted");
});

test("I2: a dump without any value is refused in every form, and one empty value or a lock is not", async () => {
  const keysOnly = ETCD.replaceAll(/,"value":"[^"]*"/g, "");
  const { kvs } = JSON.parse(keysOnly) as { kvs: object[] };
  const lines = kvs.map((each) => JSON.stringify(each)).join("\n");
  for (const text of [keysOnly, ETCD + keysOnly, JSON.stringify(kvs), lines])
    expect((await read(text)).error).toContain("no key has a value, as in the output of --keys-only");
  for (const text of [ETCD.replace(/,"value":"[^"]*"/, ""), '{"key":"YQ==","mod_revision":2,"lease":7}'])
    expect((await read(text)).error).toBeNull();
});

test("I1: keys with the punctuation of JSON arrive unchanged, in chunks of any size", async () => {
  const key = fc.string({ minLength: 1, unit: fc.constantFrom(...'"\\{}[],: \na') });
  await fc.assert(
    fc.property(fc.array(key), fc.integer({ min: 1, max: 200 }), async (keys, chunkBytes) => {
      const text = JSON.stringify(keys.map((each) => ({ key: each, flags: 0, value: btoa(each) })));
      const pairs = keys.map((each) => [each, each]);
      expect(await read(text, chunkBytes)).toEqual({ pairs, warnings: [], error: null });
    }),
  );
});

test("I2: an error names the line, the record and the field, after all records before it", async () => {
  for (const [text, count, error] of [
    [ETCD.replace("/wA=", "a b"), 2, '1: kvs[2]: the field "value" is "a b": expected base64'],
    [ETCD.replace('"key":"ZW1wdHk=",', ""), 1, '1: kvs[1]: the field "key" is missing: expected base64'],
    [CONSUL.replace('"empty"', "7"), 1, '7: [1]: the field "key" is 7: expected a string'],
    [CONSUL.replace("},", "}"), 1, '7: it is not JSON: expected "," or "]"'],
    [`${CONSUL}]`, 3, "18: it is not JSON: expected a value"],
    ['[{"key":"a","value":"test"}]', 0, expect.stringContaining('unknown whether "value" is base64')],
  ] as const) {
    expect(await read(text)).toMatchObject({ pairs: PAIRS.slice(0, count), error });
  }
});

test("I2: a file that was cut off anywhere is an error", async () => {
  for (const text of [ETCD, CONSUL]) {
    for (let length = 1; length < text.trimEnd().length; length += 1) {
      expect((await read(text.slice(0, length), 64)).error).not.toBeNull();
    }
  }
});
