/** What `check` says after a start that has left writes behind, on real processes. */
import { $ } from "bun";
import { expect } from "bun:test";
import { existsSync } from "node:fs";
import { truncate } from "node:fs/promises";
import { requireDefined } from "../../../src/base/assert.ts";
import type { Problem } from "../../../src/health/problems.ts";
import { isPossibleLogFileSize } from "../../../src/engine/storage/log/disk-log.ts";
import { readLogFile } from "../../../src/engine/storage/log/log-file.ts";
import { logFileName } from "../../../src/engine/storage/server-files.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const ALL = [0, 1, 2];
const FORCE = { flags: ["--force-new-cluster"] };
/** Each copies the directory $1 into $2. */
const TOOLS = ['cp -r "$1/." "$2"', 'cp -a "$1/." "$2"', 'tar -C "$1" -c . | tar -C "$2" -x'];

async function put(cluster: Deployment, key: string, n: number = 0): Promise<void> {
  await waitFor("a write", () => cluster.call(n, "kv/put", { key: btoa(key), value: btoa("value") }));
}

/** Resolves when `check` prints the note, and reports only these kinds. */
function expectCheck(cluster: Deployment, kinds: readonly string[], note: string): Promise<Problem[]> {
  return waitFor(`check reports [${kinds}]`, async () => {
    const { stdout } = await cluster.run("check", "--json", "--address", cluster.clientAddress(0));
    const problems = (JSON.parse(stdout).problems as Problem[]).filter(({ kind }) => kind !== "diskSlow");
    if (problems.map(({ kind }) => kind).join() !== kinds.join() || !stdout.includes(note))
      throw new Error(stdout);
    return problems;
  });
}

function printed(problem: Problem | undefined, program: string): string[] {
  return requireDefined(new RegExp(`"${program} ([^"]*)"`).exec(problem?.text ?? "")?.[1], program).split(
    " ",
  );
}

/** Leaves the files of a single member in DATA.original, with half of their log. */
async function truncateLog(cluster: Deployment, signal: NodeJS.Signals, isInRecord: boolean): Promise<void> {
  await cluster.start(0);
  for (let key = 0; key < 20; key++) await put(cluster, `key-${key}`);
  const { clusterId } = await cluster.status(0);
  await cluster.stop([0], signal);
  const data = cluster.dataDirectory(0);
  const path = `${data}/server_0/${logFileName(1)}`;
  const { entryOffsets } = readLogFile(path, Buffer.from(await Bun.file(path).bytes()), {
    clusterId,
    serverId: 0,
  });
  const end = requireDefined(entryOffsets.at(-10), "the log has the writes");
  const inRecord = [5, 6, 7]
    .map((bytes) => end + bytes)
    .find((size) => !isPossibleLogFileSize(size, entryOffsets));
  await truncate(path, isInRecord ? requireDefined(inRecord, "most sizes are impossible") : end);
  await $`mv ${data} ${data}.original`;
}

async function copyOriginal(cluster: Deployment, tool: string): Promise<void> {
  const data = cluster.dataDirectory(0);
  await $`rm -rf ${data}; mkdir ${data}; sh -c ${tool} sh ${data}.original ${data}`;
}

longTest.each([
  ["SIGTERM", false],
  ["SIGKILL", true],
] as const)("P20: a copy of a log that was truncated after %s needs a force", async (signal, isInRecord) => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await truncateLog(cluster, signal, isInRecord);
  for (const tool of TOOLS) {
    await copyOriginal(cluster, tool);
    expect(await cluster.tryStart(0)).toMatchObject({
      code: 1,
      output: expect.stringContaining("lost its end"),
    });
  }
  await cluster.start(0, FORCE);
  await cluster.stop([0]);
  await cluster.start(0);
  await expectCheck(cluster, [], "has replaced its former cluster");
});

longTest("P20: a short copy that writes can explain fails the check until the loss is accepted", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await truncateLog(cluster, "SIGKILL", false);
  await copyOriginal(cluster, 'cp -r "$1/." "$2"');
  await cluster.start(0);
  await expectCheck(cluster, ["writesLost"], "look like a copy");
  await cluster.stop([0]);
  await cluster.start(0);
  const [problem] = await expectCheck(cluster, ["writesLost"], "look like a copy");
  await $`rm ${printed(problem, "rm")}`;
  await expectCheck(cluster, [], "look like a copy");
});

longTest(
  "P15: old files fail the check only if the cluster lacks their writes, and then they stay",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const data = cluster.dataDirectory(0);
    for (const name of ["covered", "ahead"]) {
      await cluster.start(0);
      await put(cluster, name);
      if (name === "covered")
        await cluster.run("snapshot", "save", "backup", "--address", cluster.clientAddress(0));
      await cluster.stop([0]);
      await $`cp -r ${data} ${data}.${name}`;
    }
    await $`rm -r ${data}`;
    await cluster.bootstrap(ALL, { flags: ["--restore=backup"] });
    await cluster.stop([0]);
    // A member deletes all but its last two set-aside directories at once.
    const aside = (number: number): string => `${data}/server_0/set-aside-${number}`;
    const replaced = (number: number): string => `${data}/raftkv-replaced-old-${number}`;
    await $`rm ${data}.ahead/server_0/synced-end ${data}.covered/server_0/synced-end`;
    for (const path of [aside(1), replaced(1)]) await $`cp -r ${data}.ahead ${path}`;
    for (const path of [aside(2), aside(3), aside(4), replaced(2), replaced(3)])
      await $`cp -r ${data}.covered ${path}`;
    await Bun.write(`${replaced(3)}/server_0.json`, "damaged");
    await cluster.start(0, { peers: ALL });
    await waitFor("covered files are deleted", () => !existsSync(`${aside(2)}/server_0.json`));
    const problems = await expectCheck(cluster, Array(3).fill("writesSetAside"), "has restored a backup");
    expect(problems.map((problem) => printed(problem, "rm")[1])).toEqual([
      replaced(1),
      replaced(3),
      aside(1),
    ]);
    const saved = await cluster.run(...printed(problems[0], "raftkv"));
    expect(saved).toMatchObject({ code: 0 });
    expect(printed(problems[0], "raftkv").at(-1)).toBe(replaced(1));
    for (const problem of problems) await $`rm ${printed(problem, "rm")}`;
    await expectCheck(cluster, [], "has restored a backup");
  },
);
