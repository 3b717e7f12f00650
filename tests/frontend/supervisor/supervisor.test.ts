import { describe, expect, test } from "bun:test";
import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:net";
import { join } from "node:path";
import { requireDefined } from "../../../src/base/assert.ts";
import { readClusterRecord, writeClusterRecord } from "../../../src/frontend/supervisor/cluster-record.ts";
import { memberBunTuning } from "../../../src/base/config/runtime-settings.ts";
import { FrontendLock } from "../../../src/frontend/supervisor/frontend-lock.ts";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import { INITIAL_HARD_STATE } from "../../../src/engine/raft/hard-state.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { encodeStateFile } from "../../../src/engine/storage/state-file.ts";
import { waitFor } from "../../harness/waiting.ts";
import { patiently, Supervised } from "./supervised.ts";
import { needs } from "../../needs.ts";
import { longTest } from "../../long-test.ts";

describe("StartRaft", () => {
  longTest("starts one process per id and records the cluster", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    await supervisor.startRaft(3);
    const pids = await supervised.pids();
    expect([...pids.keys()]).toEqual([0, 1, 2]);
    const record = await readClusterRecord(new OsFileSystem(), supervised.stateDirectory);
    expect(record).toMatchObject({ state: "started", members: initialConfiguration([0, 1, 2]) });
    expect(supervised.cluster?.clusterId).toBe(record?.clusterId ?? "");
    expect(supervised.states).toEqual(["changing", supervised.cluster]);
  });

  longTest("F1: twice at the same time leaves one process per id", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    await Promise.all([supervisor.startRaft(2), supervisor.startRaft(3)]);
    expect(Array.from(await supervised.pids(), ([id, pids]) => [id, pids.length])).toEqual([
      [0, 1],
      [1, 1],
      [2, 1],
    ]);
  });

  needs("Linux", process.platform === "linux").test("passes MEMBER_SETTINGS to the servers", async () => {
    await using supervised = await Supervised.create();
    await (await supervised.supervisor()).startRaft(1);
    const environment = await readFile(`/proc/${await supervised.pid(0)}/environ`, "utf8");
    for (const [name, value] of Object.entries(memberBunTuning())) {
      expect(environment.split("\0")).toContain(`${name}=${process.env[name] ?? value}`);
    }
  });

  longTest("takes servers' files away, and nothing else", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    const kept = ["notes.txt", "server_x.json", "server_01.json", "server_1.json.bak"];
    await mkdir(join(supervised.stateDirectory, "server_3"), { recursive: true });
    for (const name of [...kept, "server_7.json", "server_7.log", "server_3/mine.txt"]) {
      await writeFile(join(supervised.stateDirectory, name), "old");
    }
    await supervisor.startRaft(2);
    const own = [
      "cluster.json",
      "frontend.lock",
      "server_0",
      "server_0.json",
      "server_0.log",
      "server_1",
      "server_1.json",
      "server_1.log",
    ];
    const aside = (await supervised.files()).find((name) => name.startsWith("cluster.recent-")) ?? "";
    expect(await supervised.files()).toEqual([...kept, ...own, aside, "server_3"].toSorted());
    expect(await readFile(join(supervised.stateDirectory, aside, "server_7.json"), "utf8")).toBe("old");
    expect(await readFile(join(supervised.stateDirectory, "server_3/mine.txt"), "utf8")).toBe("old");
  });

  longTest("F5: ends servers that are paused or whose files were deleted", async () => {
    await using supervised = await Supervised.create();
    await (await supervised.supervisor()).startRaft(2);
    const before = [await supervised.pid(0), await supervised.pid(1)];
    process.kill(before[0] ?? 0, "SIGSTOP");
    await rm(supervised.stateDirectory, { recursive: true });
    await (await supervised.supervisor()).startRaft(1);
    const pids = await supervised.pids();
    expect([...pids.keys()]).toEqual([0]);
    expect(before).not.toContain(pids.get(0)?.[0]);
  });

  longTest("F2: names a port that is in use, and leaves the old cluster running", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor({ portReleaseTimeoutMs: 200 });
    await supervisor.startRaft(1);
    const pid = await supervised.pid(0);
    const files = await supervised.files();
    const port = supervised.basePort + 1;
    const foreign = createServer();
    await new Promise<void>((resolve) => foreign.listen(port, "127.0.0.1", resolve));
    try {
      await expect(supervisor.startRaft(2)).rejects.toMatchObject({
        code: "failedPrecondition",
        message: `port ${port} of server 1 is in use: free it, or change base_port`,
      });
    } finally {
      foreign.close();
    }
    expect(await supervised.pid(0)).toBe(pid);
    expect(await supervised.files()).toEqual(files);
    expect(supervised.cluster?.members).toHaveLength(1);
  });

  test("F2: quotes the error of a server that ends, and stops the others", async () => {
    await using supervised = await Supervised.create();
    supervised.plan({ failing: 1 });
    const supervisor = await supervised.supervisor();
    await expect(supervisor.startRaft(2)).rejects.toMatchObject({
      code: "failedPrecondition",
      message: "server 1 ended with code 1: server 1 was told to fail",
    });
    expect((await supervised.pids()).size).toBe(0);
    expect(supervised.cluster).toBeNull();
    expect(supervised.states.at(-1)).toBeNull();
  });

  longTest("F2: names the log of a server that ends without an error", async () => {
    await using supervised = await Supervised.create();
    supervised.plan({ dying: 1 });
    await expect((await supervised.supervisor()).startRaft(2)).rejects.toMatchObject({
      code: "failedPrecondition",
      message: `server 1 ended with code 1: see ${supervised.stateDirectory}/server_1.log`,
    });
    expect((await supervised.pids()).size).toBe(0);
  });

  test("F5: ends no other processes when it fails", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    supervised.plan({ mute: 0 });
    const start = supervisor.startRaft(1).catch((error: unknown) => error);
    await waitFor("the new server", async () => (await supervised.pids()).has(0));
    const args = ["--mode", "server", "--id", "7", "--state-dir", supervised.stateDirectory];
    const other = Bun.spawn([process.execPath, "-e", "setInterval(() => {}, 1000)", ...args], {
      argv0: "raftserver8",
    });
    process.kill(await supervised.pid(0), "SIGKILL");
    expect(await start).toMatchObject({ code: "failedPrecondition" });
    expect(await supervised.pid(7)).toBe(other.pid);
  });

  longTest(
    "F1: works after the state directory was deleted, unless another frontend has locked the new one",
    async () => {
      await using supervised = await Supervised.create();
      const supervisor = await supervised.supervisor();
      await supervisor.startRaft(1);
      await rm(supervised.stateDirectory, { recursive: true });
      await supervisor.startRaft(1);
      expect(await supervised.files()).toContain("frontend.lock");
      await rm(supervised.stateDirectory, { recursive: true });
      const other = new FrontendLock(new OsFileSystem(), supervised.stateDirectory);
      await other.take();
      try {
        const error = { code: "failedPrecondition", message: expect.stringContaining("another frontend") };
        await expect(supervisor.startRaft(2)).rejects.toMatchObject(error);
        await supervisor.stopAll();
        expect([...(await supervised.pids()).keys()]).toEqual([0]);
      } finally {
        await other.release();
      }
    },
  );

  longTest("names a server that does not answer in time", async () => {
    await using supervised = await Supervised.create();
    supervised.plan({ mute: 1 });
    await expect(
      (await supervised.supervisor({ startRaftRpcTimeoutMs: 1500 })).startRaft(2),
    ).rejects.toMatchObject({
      code: "unavailable",
      message: expect.stringMatching(/^no leader was elected in time: .*server 1 does not answer/),
    });
    expect((await supervised.pids()).size).toBe(0);
  });

  test.each([0, -1, 16, 1.5, 2 ** 60])(
    "I2: refuses %d servers without changing anything",
    async (servers) => {
      await using supervised = await Supervised.create();
      await expect((await supervised.supervisor()).startRaft(servers)).rejects.toMatchObject({
        code: "invalidArgument",
      });
      expect(await Bun.file(join(supervised.stateDirectory, "cluster.json")).exists()).toBe(false);
    },
  );
});

describe("StartServer", () => {
  longTest("F3: restarts a killed server with its files", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    await supervisor.startRaft(2);
    const [survivor, victim] = [await supervised.pid(0), await supervised.pid(1)];
    const state = await readFile(join(supervised.stateDirectory, "server_1.json"), "utf8");
    process.kill(victim, "SIGKILL");
    // At once: the system may still list the process.
    await Promise.all([
      supervisor.startServer(1, patiently()),
      supervisor.startServer(1, patiently()),
      supervisor.startServer(0, patiently()),
    ]);
    expect(await supervised.pid(1)).not.toBe(victim);
    expect(await supervised.pid(0)).toBe(survivor);
    expect(await readFile(join(supervised.stateDirectory, "server_1.json"), "utf8")).toBe(state);
    expect(() => process.kill(victim, 0)).toThrow("ESRCH");
  });

  longTest("does not restart a running server, nor a paused one", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    await supervisor.startRaft(2);
    const pids = [await supervised.pid(0), await supervised.pid(1)];
    process.kill(pids[1] ?? 0, "SIGSTOP");
    await supervisor.startServer(0, patiently());
    await supervisor.startServer(1, patiently());
    expect([await supervised.pid(0), await supervised.pid(1)]).toEqual(pids);
  });

  longTest("F2: quotes the error of a server whose state file is missing", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    await supervisor.startRaft(2);
    await supervised.kill(1);
    await rm(join(supervised.stateDirectory, "server_1.json"));
    await expect(supervisor.startServer(1, patiently())).rejects.toMatchObject({
      message: expect.stringMatching(/^server 1 ended with code 1: .*the server has no state$/),
    });
    expect([...(await supervised.pids()).keys()]).toEqual([0]);
  });

  longTest("I2: refuses an invalid id and an id without a port", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await supervised.supervisor();
    await expect(supervisor.startServer(0, patiently())).rejects.toMatchObject({ code: "noCluster" });
    await supervisor.startRaft(1);
    await expect(supervisor.startServer(65_535, patiently())).rejects.toMatchObject({
      code: "invalidArgument",
      message: expect.stringMatching(/^port \d+ of server 65535 does not exist: change base_port$/),
    });
    await expect(supervisor.startServer(-1, patiently())).rejects.toMatchObject({ code: "invalidArgument" });
    await expect(supervisor.startServer(2 ** 60, patiently())).rejects.toMatchObject({
      code: "invalidArgument",
    });
  });
});

describe("the next frontend", () => {
  longTest("F4: takes over the recorded cluster, and can stop all of its servers", async () => {
    await using supervised = await Supervised.create();
    const earlier = await supervised.supervisor();
    await earlier.startRaft(3);
    const { cluster } = supervised;
    await supervised.kill(1);
    const later = await supervised.supervisor();
    await later.adoptExistingCluster();
    expect(supervised.cluster).toEqual(cluster);
    expect([...(await supervised.pids()).keys()]).toEqual([0, 2]);
    await later.startServer(1, patiently());
    expect((await supervised.pids()).size).toBe(3);
    await later.stopAll();
    expect((await supervised.pids()).size).toBe(0);
  });

  longTest("P7: finds the cluster by its running servers when all files are missing", async () => {
    await using supervised = await Supervised.create();
    const earlier = await supervised.supervisor();
    await earlier.startRaft(2);
    const { cluster } = supervised;
    for (const name of ["cluster.json", "server_0.json", "server_1.json"]) {
      await rm(join(supervised.stateDirectory, name));
    }
    const later = await supervised.supervisor();
    await later.adoptExistingCluster();
    expect(supervised.cluster).toEqual(cluster);
    const record = await readClusterRecord(new OsFileSystem(), supervised.stateDirectory);
    const { clusterId } = requireDefined(cluster, "a cluster");
    expect(record).toEqual({ state: "started", clusterId, members: initialConfiguration([0, 1]) });
  });

  longTest("P7: finds the cluster by the state files when cluster.json is missing", async () => {
    await using supervised = await Supervised.create();
    const earlier = await supervised.supervisor();
    await earlier.startRaft(3);
    const { cluster } = supervised;
    for (const id of [1, 2]) await supervised.kill(id);
    for (const name of ["cluster.json", "server_2.json"]) await rm(join(supervised.stateDirectory, name));
    const later = await supervised.supervisor();
    await later.adoptExistingCluster();
    expect(supervised.cluster).toEqual(cluster);
    const record = await readClusterRecord(new OsFileSystem(), supervised.stateDirectory);
    expect(record).toMatchObject({ state: "started", members: initialConfiguration([0, 1, 2]) });
  });

  longTest("P10: refuses state files of different clusters, which only StartRaft erases", async () => {
    await using supervised = await Supervised.create();
    await (await supervised.supervisor()).startRaft(2);
    await (await supervised.supervisor()).stopAll();
    await supervised.processes.terminateAll(0);
    await rm(join(supervised.stateDirectory, "cluster.json"));
    const identity = { clusterId: "other", serverId: 1, members: initialConfiguration([0, 1]) };
    const file = encodeStateFile({
      identity,
      hardState: INITIAL_HARD_STATE,
      snapshot: null,
      log: [],
    });
    await writeFile(join(supervised.stateDirectory, "server_1.json"), file);
    const files = await supervised.files();
    const later = await supervised.supervisor();
    const error: unknown = await later.adoptExistingCluster().catch((reason: unknown) => reason);
    expect(error).toMatchObject({ code: "failedPrecondition" });
    expect(String(error)).toMatch(/different clusters: [^\n]+$/);
    expect(await supervised.files()).toEqual(files);
    await later.startRaft(1);
    expect(supervised.cluster?.members).toHaveLength(1);
  });

  longTest("finds no cluster after an interrupted StartRaft, even if servers still run", async () => {
    await using supervised = await Supervised.create();
    const earlier = await supervised.supervisor();
    await earlier.startRaft(1);
    const record = { state: "starting", clusterId: "half", members: initialConfiguration([0]) } as const;
    await writeClusterRecord(new OsFileSystem(), supervised.stateDirectory, record);
    const later = await supervised.supervisor();
    await later.adoptExistingCluster();
    expect(supervised.cluster).toBeNull();
    await later.startRaft(1);
    expect((await supervised.pids()).get(0)).toHaveLength(1);
  });

  test("finds no cluster in an empty directory", async () => {
    await using supervised = await Supervised.create();
    expect(await (await supervised.supervisor()).adoptExistingCluster()).toBeNull();
    expect(supervised.states).toEqual([]);
  });

  longTest("F4: kills servers that ignore SIGTERM", async () => {
    await using supervised = await Supervised.create();
    supervised.plan({ deaf: 0 });
    const supervisor = await supervised.supervisor({ sigtermGraceMs: 300 });
    await supervisor.startRaft(2);
    await supervisor.stopAll();
    expect((await supervised.pids()).size).toBe(0);
  });

  test("F4: cancels a StartRaft when it stops, and refuses to start anything afterwards", async () => {
    await using supervised = await Supervised.create();
    supervised.plan({ mute: 0 });
    const supervisor = await supervised.supervisor();
    const start = supervisor.startRaft(2).catch((error: unknown) => error);
    await waitFor("a started process", async () => (await supervised.pids()).size > 0);
    await supervisor.stopAll();
    expect(await start).toMatchObject({ message: "the frontend is stopping" });
    expect((await supervised.pids()).size).toBe(0);
    await expect(supervisor.startServer(0, patiently())).rejects.toMatchObject({
      message: "the frontend is stopping",
    });
  });
});
