import { expect, test } from "bun:test";
import { join } from "node:path";
import { formatLine } from "../../../../src/backup/json-lines.ts";
import type { GrpcError } from "../../../../src/net/grpc/status.ts";
import { etcdError } from "../../../../src/net/wire/etcd-errors.ts";
import type { PutManyArgs, WireReply } from "../../../../src/net/wire/wire.ts";
import { splitKeyAndValue } from "../../../../src/engine/kv/commands/write-codec.ts";
import { decodeWtf8 } from "../../../../src/base/text.ts";
import { failureLine, runCommand } from "../../command-answer.ts";
import { fakeFrontend, freePort } from "../../fake-frontend.ts";
import { fakeServer } from "../../fake-server.ts";
import { raftkv } from "../../raftkv-process.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { longTest } from "../../../long-test.ts";

const textOf = (bytes: string | null): string => decodeWtf8(Buffer.from(bytes ?? "", "latin1")) ?? "";

const CODES: Record<number, "OVERLOADED" | "UNKNOWN_OUTCOME"> = { 8: "OVERLOADED", 14: "UNKNOWN_OUTCOME" };

function putsOf(writes: PutManyArgs["writes"]): { key: string; value: string }[] {
  return writes.map(splitKeyAndValue).map(({ key, value }) => ({ key: latin1(key), value: latin1(value) }));
}

const latin1 = (bytes: Uint8Array): string => Buffer.from(bytes).toString("latin1");

/** A frontend that keeps what it receives, except when `refuse` returns an error. */
async function storingFrontend(refuse: (keys: readonly string[]) => GrpcError | null = () => null) {
  const store = new Map<string, string>();
  const batches: number[] = [];
  const write = (puts: readonly { key: string; value: string | null }[]): void => {
    const refusal = refuse(puts.map(({ key }) => key));
    if (refusal !== null) throw refusal;
    batches.push(puts.length);
    for (const { key, value } of puts) store.set(textOf(key), textOf(value));
  };
  const PutMany = async ({ writes }: PutManyArgs): Promise<Partial<WireReply>> => {
    try {
      write(putsOf(writes));
      return { code: "OK" };
    } catch (error) {
      const { status, message } = error as GrpcError;
      return { code: CODES[status] ?? "INVALID_ARGUMENT", error: message };
    }
  };
  const frontend = await fakeFrontend({ PutMany }, write);
  return { store, batches, ...frontend };
}

function lines(count: number, keys = count): string {
  return Array.from({ length: count }, (_, n) => {
    return formatLine({ key: `k${n % keys}`, value: `v${n}`.padEnd(100, "."), ttl: null });
  }).join("");
}

async function fileOf(directory: string, text: string | Uint8Array): Promise<string> {
  const file = join(directory, "data.jsonl");
  await Bun.write(file, text);
  return file;
}

longTest("an import writes all lines, and the last line for a key counts", async () => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend();
  const file = await fileOf(directory.path, lines(20_000, 3000));
  const { exitCode, output } = await runCommand(["import", file, "--address", frontend.address]);
  expect([exitCode, output.stdout]).toEqual([
    0,
    expect.stringMatching(/^imported 20,000 keys in \d+\.\d s$/),
  ]);
  expect(output.json).toMatchObject({ ok: true, file, lines: 20_000 });
  expect(frontend.store.size).toBe(3000);
  for (const n of [0, 1999, 2000, 2999]) {
    const last = n < 2000 ? n + 18_000 : n + 15_000;
    expect(frontend.store.get(`k${n}`)).toBe(`v${last}`.padEnd(100, "."));
  }
});

longTest("batches that are in flight together have no key in common", async () => {
  await using directory = await temporaryDirectory();
  const inFlight = new Set<string>();
  let overlaps = 0;
  let batches = 0;
  const second = Promise.withResolvers<void>();
  await using frontend = await fakeFrontend({
    async PutMany({ writes }) {
      batches += 1;
      const keys = new Set(putsOf(writes).map(({ key }) => key));
      if (!keys.isDisjointFrom(inFlight)) overlaps += 1;
      for (const key of keys) inFlight.add(key);
      // The first batch ends only when another one is in flight.
      if (batches === 2) second.resolve();
      await second.promise;
      await Bun.sleep((batches * 7) % 20);
      for (const key of keys) inFlight.delete(key);
      return { code: "OK" };
    },
  });
  const file = await fileOf(directory.path, lines(30_000, 5000));
  expect((await runCommand(["import", file, "--address", frontend.address])).exitCode).toBe(0);
  expect(overlaps).toBe(0);
});

test("I3: a batch has at most 1,024 lines and 256 KiB, and a larger value is a batch by itself", async () => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend();
  const large = formatLine({ key: "large", value: "x".repeat(300_000), ttl: null });
  const many = Array.from({ length: 1500 }, (_, n) =>
    formatLine({ key: `k${n}`, value: "", ttl: null }),
  ).join("");
  const file = await fileOf(directory.path, `${large}${many}${large}`);
  expect((await runCommand(["import", file, "--address", frontend.address])).exitCode).toBe(0);
  expect(frontend.batches.toSorted((a, b) => a - b)).toEqual([1, 1, 476, 1024]);
});

longTest("I1: unusual keys and values arrive exactly as they are, also from stdin", async () => {
  await using frontend = await storingFrontend();
  const texts = ["__proto__", "\0", "\n", '"', "\ud800", "🙂", "\u2028", "x".repeat(300_000)];
  const stdin = texts
    .map((text) => `${JSON.stringify({ key: text.slice(0, 4096), value: text })}\n`)
    .join("");
  const args = ["import", "-", "--address", frontend.address, "--json"];
  const { exitCode, stdout, stderr } = await raftkv(args, { stdin });
  expect([exitCode, stderr]).toEqual([0, ""]);
  expect(JSON.parse(stdout)).toMatchObject({ ok: true, file: "-", lines: texts.length });
  expect(frontend.store).toEqual(new Map(texts.map((text) => [text.slice(0, 4096), text])));
});

longTest("I2: a bad line is named before any write, in a file, on stdin and in a named pipe", async () => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend();
  const stdin = `${lines(5000)}\n{"key":"k"}\n${lines(10)}`;
  const file = await fileOf(directory.path, stdin);
  const problem =
    '5002: the field "value" is missing: expected a string or {"base64":"…"}; 0 lines were imported';
  expect(await failureLine(["import", file, "--address", frontend.address])).toBe(`${file}:${problem}`);
  expect((await raftkv(["import", "-", "--address", frontend.address], { stdin })).stderr).toBe(
    `raftkv: -:${problem}\n`,
  );
  const program = ["bash", "-c", 'exec "$0" import <(cat "$1") --address "$2"', EXECUTABLE];
  expect((await raftkv([file, frontend.address], { program })).stderr).toEndWith(`:${problem}\n`);
  expect(frontend.store.size).toBe(0);

  await fileOf(directory.path, lines(5000));
  expect((await raftkv([file, frontend.address], { program })).exitCode).toBe(0);
  expect(frontend.store.size).toBe(5000);
});

test.each([
  ['{"key":"","value":"1"}', 'the field "key" is empty: a key needs at least one byte'],
  [
    '{"key":"a","value":"1","ttl":9000000001}',
    'the field "ttl" is 9000000001: expected at most 9000000000 seconds',
  ],
])("I2: %s, which no cluster accepts, is refused before any write", async (line, problem) => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend();
  const file = await fileOf(directory.path, lines(1) + line);
  expect(await failureLine(["import", file, "--address", frontend.address])).toBe(
    `${file}:2: ${problem}; 0 lines were imported`,
  );
  expect(frontend.store.size).toBe(0);
});

const lineOf = (value: string): string => formatLine({ key: "large", value, ttl: null });

test("I2: a value above the cluster's size limit is refused before any write, and a smaller one keeps its turn", async () => {
  await using directory = await temporaryDirectory();
  let isRefused = true;
  await using frontend = await storingFrontend((keys) =>
    isRefused && keys.includes("large") ? etcdError("request is too large") : null,
  );
  const large = "x".repeat(300_000);
  const file = await fileOf(directory.path, lines(5) + lineOf("first") + lineOf(large));
  const args = ["import", file, "--address", frontend.address];
  expect(await failureLine(args)).toBe(
    `${file}:7: ${frontend.address}: request is too large; 0 lines were imported`,
  );
  expect(frontend.store.size).toBe(0);

  isRefused = false;
  await runCommand(args);
  expect([frontend.store.size, frontend.store.get("large")]).toEqual([6, large]);
  await fileOf(directory.path, lineOf(large) + lineOf("last"));
  await runCommand(args);
  expect(frontend.store.get("large")).toBe("last");
});

const ETCD_RECORDS = [
  { key: btoa("held"), mod_revision: 2, value: btoa("1"), lease: 7 },
  { key: btoa("plain"), mod_revision: 3, value: btoa("2") },
];

test.each([
  ["etcdctl's output", JSON.stringify({ header: {}, kvs: ETCD_RECORDS, count: 2 })],
  ["an array of its records", JSON.stringify(ETCD_RECORDS, null, 2)],
  ["its records on lines", ETCD_RECORDS.map((each) => JSON.stringify(each)).join("\n")],
  ["the output of list", '{"key":"held","value":"1","lease":"-7"}\n{"key":"plain","value":"2","lease":"0"}'],
  [
    "a file whose last line for a key has a lease",
    '{"key":"held","value":"0"}\n{"key":"plain","value":"0","lease":7}\n' +
      '{"key":"held","value":"1","lease":7}\n{"key":"plain","value":"2"}',
  ],
])("a key with a lease but no TTL is skipped and listed, in %s", async (_, text) => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend();
  const file = await fileOf(directory.path, text);
  const { exitCode, output } = await runCommand(["import", file, "--address", frontend.address]);
  expect([exitCode, output.stderr]).toEqual([
    0,
    'skipped 1 key with a lease but no TTL ("raftkv export" writes the TTL):\n  held',
  ]);
  expect(frontend.store).toEqual(new Map([["plain", "2"]]));
});

test("I2: a write that the cluster refuses is named by its line", async () => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend((keys) =>
    keys.includes("k2") ? etcdError("request is too large") : null,
  );
  const file = await fileOf(directory.path, `\n${lines(5)}`);
  expect(await failureLine(["import", file, "--address", frontend.address])).toBe(
    `${file}:4: ${frontend.address}: request is too large; 2 lines were imported`,
  );
});

test("a cluster that refuses a batch gets smaller ones", async () => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend((keys) => {
    if (new Set(keys).size < keys.length) return etcdError("duplicate key given in txn request");
    return keys.length > 20 ? etcdError("too many operations in txn request") : null;
  });
  const file = await fileOf(directory.path, lines(120, 40));
  expect((await runCommand(["import", file, "--address", frontend.address])).output.json).toMatchObject({
    lines: 120,
  });
  expect([frontend.store.size, frontend.store.get("k0")]).toEqual([40, "v80".padEnd(100, ".")]);
});

test("C1: bytes that are no text go in transactions whose answer is remembered, with a key once in each", async () => {
  await using directory = await temporaryDirectory();
  await using frontend = await storingFrontend();
  const binary = Array.from({ length: 100 }, (_, n) =>
    formatLine({ key: `k${n >> 1}`, value: "\xff", ttl: null }),
  );
  const file = await fileOf(directory.path, binary.join(""));
  expect((await runCommand(["import", file, "--address", frontend.address])).exitCode).toBe(0);
  expect(frontend.batches.toSorted()).toEqual([18, 32]);
});

longTest(
  "C2: when the outcome of a batch is unknown, the import ends and reports only what was acknowledged",
  async () => {
    await using directory = await temporaryDirectory();
    let batches = 0;
    await using frontend = await storingFrontend(() =>
      ++batches > 3 ? etcdError("request timed out") : null,
    );
    const file = await fileOf(directory.path, lines(40_000));
    const { exitCode, output } = await runCommand(["import", file, "--address", frontend.address]);
    expect(exitCode).toBe(4);
    expect(output.stderr).toBe(
      `raftkv: ${file}: etcdserver: request timed out; ${frontend.store.size} lines were imported`,
    );
    expect(output.json).toMatchObject({ error: { code: "unknownOutcome" } });
  },
);

longTest("I3: a batch is sent again while the cluster is overloaded, until the timeout", async () => {
  await using directory = await temporaryDirectory();
  let refusals = 3;
  await using frontend = await storingFrontend(() =>
    refusals-- > 0 ? etcdError("too many requests") : null,
  );
  const file = await fileOf(directory.path, lines(10));
  const args = ["import", file, "--address", frontend.address];
  expect((await runCommand(args)).exitCode).toBe(0);
  expect(frontend.store.size).toBe(10);
  refusals = Infinity;
  expect(await failureLine([...args, "--timeout", "0.3"])).toContain("too many requests");
});

test("an unreadable file, an absent frontend and a server in its place are errors of one line", async () => {
  await using directory = await temporaryDirectory();
  const unused = ["--address", `127.0.0.1:${await freePort()}`];
  expect(await failureLine(["import", join(directory.path, "none"), ...unused])).toContain("no such file");
  expect(await failureLine(["import", directory.path, ...unused])).toContain("directory");
  const file = await fileOf(directory.path, lines(1));
  expect(await failureLine(["import", file, ...unused])).toContain("no frontend answers at");
  await using server = await fakeServer({});
  expect(await failureLine(["import", file, "--address", server.address])).toContain("is not a frontend");
});
