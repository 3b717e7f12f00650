import { afterAll, expect, test } from "bun:test";
import { mkdtemp, readdir, rm, stat, truncate, utimes } from "node:fs/promises";
import { tmpdir } from "node:os";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import {
  checkConversion,
  type ConversionFindings,
} from "../../../src/server/lifecycle/steps/conversion-check.ts";
import { archiveOf } from "../../etcd-files/recorded.ts";
import { raftkv } from "../raftkv-process.ts";
import { longTest } from "../../long-test.ts";

const cwd = await mkdtemp(`${tmpdir()}/etcd-check-`);
await (await archiveOf("3.5.21")).extract(cwd);
afterAll(() => rm(cwd, { recursive: true }));

async function timesOfChange(): Promise<readonly string[]> {
  const names = [".", ...(await readdir(cwd, { recursive: true }))].toSorted();
  return Promise.all(names.map(async (name) => `${name} ${(await stat(`${cwd}/${name}`)).mtimeMs}`));
}

test("--check lists the members and the data, and writes no certificate, log or other file", async () => {
  const before = await timesOfChange();
  const flags = [
    "--listen-client-urls=https://localhost:1",
    "--auto-tls",
    "--peer-auto-tls",
    "--log-outputs=own.log",
  ];
  const { exitCode, stdout } = await raftkv(["etcd", "--data-dir=b", ...flags, "--check"], { cwd });
  expect(stdout.split("\n")).toEqual([
    "member: a at 127.0.0.1:23801, a voter, which must take part",
    "member: b at 127.0.0.1:23802, this one",
    "member: c at 127.0.0.1:23803, a voter, which must take part",
    "member: (never started) at 127.0.0.1:23804, no vote",
    expect.stringMatching(/^data: revision 14, 93 keys, \d+ bytes$/),
    "Nothing would be refused.",
    "",
  ]);
  expect(exitCode).toBe(0);
  expect(await timesOfChange()).toEqual(before);
});

test("--check reports all refusals of the flags and the files, with the exit code 1", async () => {
  const flags = ["--data-dir=killed", "--wal-dir=killed-wal", "--listen-client-urls=http://0.0.0.0:1"];
  const { exitCode, stdout } = await raftkv(["etcd", "--check", "--json", ...flags], { cwd });
  expect(JSON.parse(stdout).refusals).toEqual([
    expect.stringContaining("--insecure"),
    expect.stringContaining("its log has a write that its database lacks"),
  ]);
  expect(exitCode).toBe(1);
});

test.each([
  ["--discovery=https://example.invalid", 1, "refused: --discovery is not supported"],
  ["--discovery-srv=http://example.invalid", 1, "refused: --discovery-srv must be a domain"],
  ["--data-dir", 1, "refused: --data-dir needs a value"],
  ["--data-dir=misspelled", 0, "misspelled has no files of etcd"],
])("%s --check has the exit code %d", async (flag, code, text) => {
  const { exitCode, stdout } = await raftkv(["etcd", flag, "--check"], { cwd });
  expect([exitCode, stdout]).toEqual([code, expect.stringContaining(text)]);
});

test.each(["http", "https"])("missing peer certificates are refused with %s, as in etcd", async (scheme) => {
  const flags = ["cert", "key", "trusted-ca"].map((name) => `--peer-${name}-file=missing`);
  const args = ["etcd", "--check", `--listen-peer-urls=${scheme}://localhost:1`, ...flags];
  const { exitCode, stdout, stderr } = await raftkv(args, { cwd });
  expect([exitCode, stdout + stderr]).toEqual([
    1,
    expect.stringContaining("refused: missing cannot be used for TLS"),
  ]);
});

longTest("damage is a refusal only if the files do not change meanwhile", async () => {
  const database = `${cwd}/behind/member/snap/db`;
  await truncate(database, 9000);
  const check = async (fs: OsFileSystem): Promise<ConversionFindings> => {
    const findings = { refusals: [], warnings: [] };
    await checkConversion(
      { fs, path: `${cwd}/behind`, walDirectory: null, forcesNewCluster: false },
      findings,
    );
    return findings;
  };
  expect(await check(new OsFileSystem())).toEqual({
    refusals: [expect.stringContaining("cut short")],
    warnings: [],
  });
  let seconds = 0;
  class WrittenMeanwhile extends OsFileSystem {
    override async openRead(path: string): ReturnType<OsFileSystem["openRead"]> {
      await utimes(database, 0, ++seconds);
      return super.openRead(path);
    }
  }
  expect(await check(new WrittenMeanwhile())).toEqual({
    refusals: [],
    warnings: [expect.stringContaining("not checked")],
  });
});
