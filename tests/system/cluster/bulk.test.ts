/** `raftkv import` and `raftkv export` with a real cluster. */
import { expect } from "bun:test";
import { join } from "node:path";
import { formatLine } from "../../../src/backup/json-lines.ts";
import type { KeyValueRecord } from "../../../src/backup/records.ts";
import { encodeWtf8 } from "../../../src/base/text.ts";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";

const KEYS = 300;
const LINES = 12_000;

/** Texts that programs tend to damage, and the largest key and value. */
const ODD_PAIRS: readonly (readonly [key: string, value: string])[] = [
  ["__proto__", "constructor"],
  ["constructor", ""],
  ["\0", "\n\r\n"],
  ["\n", '"quotes" and \\ backslashes'],
  ["\ud800", "\udc00\ud800"],
  ["🙂", "é 漢 \u2028\u2029\ufeff"],
  ["k".repeat(4096), "\u0001".repeat(1 << 20)],
];

/** What is not text, or has a lease. */
const ODD_BYTES: readonly KeyValueRecord[] = [
  { key: "\xff", value: "", ttl: null },
  { key: "binary", value: "\0\xff", ttl: null },
  { key: "session", value: "1", ttl: 3600 },
  { key: "session\xff", value: "2", ttl: 3600 },
  { key: "other", value: "3", ttl: 7200 },
];

let cluster: Deployment;

beforeLongTests(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend();
  await cluster.startRaft(3);
});

afterLongTests(() => cluster.close());

function bytes(text: string): string {
  return encodeWtf8(text).toString("latin1");
}

async function exportedLines(): Promise<readonly string[]> {
  expect(await cluster.run("export", "out.jsonl")).toMatchObject({ code: 0 });
  const text = await Bun.file(join(cluster.directory, "out.jsonl")).text();
  return text.trimEnd().split("\n").toSorted();
}

longTest("I1: an export contains exactly the pairs that were imported", async () => {
  const lines = [
    ...ODD_PAIRS.map(([key, value]) => formatLine({ key: bytes(key), value: bytes(value), ttl: null })),
    ...ODD_BYTES.map(formatLine),
    // Only the API of etcd accepts these. The second one is its largest request.
    formatLine({ key: "k".repeat(5000), value: "", ttl: null }),
    formatLine({ key: "L", value: "v".repeat(1.5 * 1024 * 1024 - 7), ttl: null }),
  ];
  const again = formatLine({ key: "binary", value: "\xff, replaced", ttl: null });
  await Bun.write(join(cluster.directory, "odd.jsonl"), [again, ...lines].join(""));
  expect(await cluster.run("import", "odd.jsonl")).toMatchObject({ code: 0 });
  for (const [key, value] of ODD_PAIRS) expect((await cluster.get(key)) === value).toBe(true);
  expect(await exportedLines()).toEqual(lines.map((line) => line.trimEnd()).toSorted());
});

longTest(
  "F7: an import continues when the leader is killed, and the last line of each key wins",
  async () => {
    await cluster.startRaft(3);
    const lines = Array.from({ length: LINES }, (_, n) =>
      formatLine({ key: `k${n % KEYS}`, value: `${n}`.padEnd(200, "."), ttl: null }),
    );
    const args = ["import", "-", "--address", cluster.frontendAddress];
    const importing = Bun.spawn([EXECUTABLE, ...args], {
      stdin: "pipe",
      stdout: "ignore",
      stderr: "inherit",
    });
    importing.stdin.write(lines.join(""));
    await importing.stdin.end();
    await waitFor("the import has begun", async () => (await cluster.get("k0")) !== null);
    // Otherwise the import could end while the test looks for the leader.
    importing.kill("SIGSTOP");
    await cluster.kill([(await cluster.leader(3)).id]);
    importing.kill("SIGCONT");
    expect(await importing.exited).toBe(0);
    const last = lines.slice(-KEYS).map((line) => line.trimEnd());
    expect(await exportedLines()).toEqual(last.toSorted());
  },
);

/** Returns the exit codes of `raftkv put` for text, for text with a TTL, and for other bytes. */
function putsOf({ frontendAddress }: Deployment, bytes: number): Promise<readonly number[]> {
  const put = (fill: number, ...flags: readonly string[]): Promise<number> =>
    Bun.spawn([EXECUTABLE, "put", "large", "-", "--timeout", "60", "--address", frontendAddress, ...flags], {
      stdin: Buffer.alloc(bytes, fill),
      stdout: "ignore",
      stderr: "ignore",
    }).exited;
  return Promise.all([put(0x61), put(0x61, "--ttl", "1h"), put(0xff)]);
}

longTest("put has one limit whatever the data, and max_value_bytes raises it", async () => {
  expect([await putsOf(cluster, 1_200_000), await putsOf(cluster, 1_600_000)]).toEqual([
    [0, 0, 0],
    [6, 6, 6],
  ]);
  await using raised = await Deployment.create({ settings: "[Limits]\nmax_value_bytes = 3000000\n" });
  await raised.startFrontend();
  await raised.startRaft(1);
  expect(await putsOf(raised, 3_000_000)).toEqual([0, 0, 0]);
});
