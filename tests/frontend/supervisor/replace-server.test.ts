import { expect } from "bun:test";
import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Supervisor } from "../../../src/frontend/supervisor/supervisor.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { patiently, Supervised } from "./supervised.ts";

/** Starts a cluster whose server 1 is dead and has a log. */
async function withDeadServer(supervised: Supervised, servers = 3): Promise<Supervisor> {
  const supervisor = await supervised.supervisor();
  await supervisor.startRaft(servers);
  await supervised.kill(1);
  await writeFile(join(supervised.stateDirectory, "server_1/log-0000000000000001.bin"), "old");
  return supervisor;
}

/** Expects that the call is refused with a matching message, and changes no files. */
async function expectRefused(
  supervised: Supervised,
  call: () => Promise<unknown>,
  message: RegExp,
): Promise<void> {
  const files = await supervised.files();
  await expect(call()).rejects.toMatchObject({
    code: "failedPrecondition",
    message: expect.stringMatching(message),
  });
  expect(await supervised.files()).toEqual(files);
}

longTest(
  "P9: a dead server is started with --rejoin, and its old files are kept in another directory",
  async () => {
    await using supervised = await Supervised.create();
    const supervisor = await withDeadServer(supervised);
    const stateFile = await readFile(join(supervised.stateDirectory, "server_1.json"), "utf8");
    const others = [await supervised.pid(0), await supervised.pid(2)];
    const aside = await supervisor.replaceServer(1, patiently());
    expect(aside).toStartWith(join(supervised.stateDirectory, "server_1.replaced-"));
    expect(await readdir(aside ?? "")).toEqual(["server_1", "server_1.json"]);
    expect(await readFile(join(aside ?? "", "server_1.json"), "utf8")).toBe(stateFile);
    expect(await readFile(join(aside ?? "", "server_1/log-0000000000000001.bin"), "utf8")).toBe("old");
    expect(await supervised.files()).not.toContain("server_1");
    expect([await supervised.pid(0), await supervised.pid(2)]).toEqual(others);
    const pid = await supervised.pid(1);
    const commandLine = await readFile(`/proc/${pid}/cmdline`, "utf8");
    expect(commandLine.split("\0").join(" ")).toContain(
      `--rejoin --cluster-id ${supervised.cluster?.clusterId}`,
    );
    // The next frontend knows the cluster and none of the old files.
    const { cluster } = supervised;
    expect(await (await supervised.supervisor()).adoptExistingCluster()).toEqual(cluster);
  },
);

longTest("P9: a server without files can be replaced", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withDeadServer(supervised);
  expect(await supervisor.replaceServer(1, patiently())).toStartWith("/");
  await supervised.kill(1);
  await new OsFileSystem().removeFile(join(supervised.stateDirectory, "server_1.json"));
  expect(await supervisor.replaceServer(1, patiently())).toBeNull();
  expect((await supervised.pids()).size).toBe(3);
});

longTest("F5: a running, paused or starting server is not replaced", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withDeadServer(supervised);
  const replace = (id: number) => () => supervisor.replaceServer(id, patiently());
  await expectRefused(supervised, replace(0), /^server 0 is running: end its process/);
  process.kill(await supervised.pid(2), "SIGSTOP");
  await expectRefused(supervised, replace(2), /^server 2 is running/);
  process.kill(await supervised.pid(2), "SIGCONT");
  supervised.plan({ held: [1] });
  const start = supervisor.startServer(1, patiently());
  await waitFor("the process", async () => (await supervised.pids()).has(1));
  await expectRefused(supervised, replace(1), /^server 1 is running/);
  await supervised.letGo();
  await start;
});

longTest("P9: no server is replaced while another one does not answer", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withDeadServer(supervised);
  await supervised.kill(2);
  await expectRefused(
    supervised,
    () => supervisor.replaceServer(1, patiently()),
    /every other server must run, and server 2 does not answer: "raftkv check"/,
  );
  expect([...(await supervised.pids()).keys()]).toEqual([0]);
});

longTest("P9: no server is replaced while another replaced one has not caught up", async () => {
  await using supervised = await Supervised.create();
  supervised.plan({ abstaining: 2 });
  const supervisor = await withDeadServer(supervised);
  const message =
    /^server 1 cannot be replaced: server 2 was replaced and has not caught up yet: wait, then try again; if there is no leader, start server 1 with its old files first$/;
  await expectRefused(supervised, () => supervisor.replaceServer(1, patiently()), message);
  await supervised.letGo();
  await supervisor.replaceServer(1, patiently());
  supervised.plan({ abstaining: 1 });
  await supervised.kill(1);
  await supervisor.replaceServer(1, patiently());
});

longTest("P9: no server of a cluster of two is replaced", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withDeadServer(supervised, 2);
  await expectRefused(
    supervised,
    () => supervisor.replaceServer(1, patiently()),
    /^server 1 cannot be replaced: in a cluster of 2/,
  );
});

longTest("P10: a server whose files are locked is not replaced", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withDeadServer(supervised);
  const path = join(supervised.stateDirectory, "server_1/lock");
  const lock = await new OsFileSystem().lock(path);
  try {
    await expectRefused(
      supervised,
      () => supervisor.replaceServer(1, patiently()),
      /another process holds it; stop server 1 first$/,
    );
  } finally {
    await lock?.release();
  }
});

longTest("I2: an id outside the cluster is refused, and any id without a cluster", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await supervised.supervisor();
  await expect(supervisor.replaceServer(0, patiently())).rejects.toMatchObject({ code: "noCluster" });
  await supervisor.startRaft(3);
  await expect(supervisor.replaceServer(3, patiently())).rejects.toMatchObject({
    code: "failedPrecondition",
  });
  await expect(supervisor.replaceServer(-1, patiently())).rejects.toMatchObject({ code: "invalidArgument" });
});

longTest("F2: the error names the old files' directory when the process cannot be started", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withDeadServer(supervised);
  const log = join(supervised.stateDirectory, "server_1.log");
  await rm(log);
  await mkdir(log);
  await expect(supervisor.replaceServer(1, patiently())).rejects.toMatchObject({
    code: "io",
    message: expect.stringMatching(
      /^cannot start raftserver2 .+; its old files are in \/\S+server_1\.replaced-\S+$/,
    ),
  });
});

longTest("F2: the error names the old files' directory when the new server fails", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withDeadServer(supervised);
  supervised.plan({ failing: 1 });
  await expect(supervisor.replaceServer(1, patiently())).rejects.toMatchObject({
    code: "failedPrecondition",
    message: expect.stringMatching(
      /^server 1 ended with code 1: server 1 was told to fail; its old files are in \/\S+server_1\.replaced-\S+$/,
    ),
  });
  supervised.plan({});
  expect(await supervisor.replaceServer(1, patiently())).toBeNull();
});
