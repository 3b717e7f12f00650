import { expect, test } from "bun:test";
import { readdirSync, readFileSync, rmSync } from "node:fs";
import { gunzipSync } from "node:zlib";
import { RotatingLogWriter, type RotationPolicy } from "../../../src/base/observability/rotated-log.ts";
import { readFlags } from "../../../src/cli/etcd/flags.ts";
import { openLogOutputs } from "../../../src/cli/etcd/log-outputs.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";

const SMALL: RotationPolicy = {
  maxBytesPerFile: 4,
  maxAgeMs: Infinity,
  maxRotatedFiles: Infinity,
  usesLocalTimeInNames: false,
  compresses: false,
};

function contents(directory: string): readonly string[] {
  return readdirSync(directory)
    .toSorted()
    .map((name) => {
      const bytes = readFileSync(`${directory}/${name}`);
      return (name.endsWith(".gz") ? gunzipSync(bytes) : bytes).toString();
    });
}

test("a log continues its file, and loses no line when that is full or was deleted", async () => {
  await using directory = await temporaryDirectory();
  const path = `${directory.path}/new/etcd.log`;
  new RotatingLogWriter(path, SMALL).write("a\n");
  const log = new RotatingLogWriter(path, SMALL);
  for (const line of ["b\n", "c\n", "too long\n", "d\n"]) log.write(line);
  expect(contents(`${directory.path}/new`)).toEqual(["a\nb\n", "c\n", "too long\n", "d\n"]);
  expect(readdirSync(`${directory.path}/new`).toSorted()[0]).toMatch(/^etcd-[\d-]{10}T[\d-]{8}\.\d{3}\.log$/);
  rmSync(path);
  log.write("eee\n");
  expect(readFileSync(path, "utf8")).toBe("eee\n");
  await log.pendingCleanup;
});

test.each<[Partial<RotationPolicy>, string[]]>([
  [{ maxRotatedFiles: 2 }, ["other", "bbb\n", "ccc\n", "ddd\n"]],
  [{ maxAgeMs: 86_400_000, usesLocalTimeInNames: true }, ["other", "aaa\n", "bbb\n", "ccc\n", "ddd\n"]],
])(
  "with %j, only its own surplus files are deleted, and the rest are compressed",
  async (limit, expected) => {
    await using directory = await temporaryDirectory();
    await Bun.write(`${directory.path}/etcd-2001-01-01T00-00-00.000.log`, "old");
    await Bun.write(`${directory.path}/etcd-2001.log`, "other");
    const log = new RotatingLogWriter(`${directory.path}/etcd.log`, { ...SMALL, ...limit, compresses: true });
    for (const line of ["aaa\n", "bbb\n", "ccc\n", "ddd\n"]) log.write(line);
    await log.pendingCleanup;
    expect(contents(directory.path)).toEqual(expected);
    expect(readdirSync(directory.path).filter((name) => !name.endsWith(".gz"))).toHaveLength(2);
  },
);

function outputsOf(targets: string, json: string) {
  const args = ["--enable-log-rotation", `--log-outputs=${targets}`, `--log-rotation-config-json=${json}`];
  return openLogOutputs(readFlags(args, {}).flags);
}

test("etcd's flags give the size in MiB, and name one file", async () => {
  await using directory = await temporaryDirectory();
  const path = `${directory.path}/etcd.log`;
  const { fileDescriptors, rotatingFileWriter } = outputsOf(`stderr,${path}`, '{"MaxSize": 1, "unknown": 2}');
  for (const bytes of [1024 * 1024 - 1, 1, 1]) rotatingFileWriter?.write("x".repeat(bytes));
  expect([fileDescriptors, contents(directory.path).map(({ length }) => length)]).toEqual([
    [2],
    [1024 * 1024, 1],
  ]);
  for (const targets of ["stderr", `${path},${path}2`])
    expect(() => outputsOf(targets, "")).toThrow("one file");
  expect(() => outputsOf(path, "{")).toThrow("--log-rotation-config-json is not valid");
  expect(() => outputsOf(path, '{"maxsize": "1"}')).toThrow("maxsize");
});
