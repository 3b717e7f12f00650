/** StartServer of servers outside the cluster, and servers that were removed from it. */
import { describe, expect, test } from "bun:test";
import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { initialConfiguration, MAX_MEMBERS } from "../../../src/engine/raft/configuration.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { readClusterRecord, writeClusterRecord } from "../../../src/frontend/supervisor/cluster-record.ts";
import type { Supervisor } from "../../../src/frontend/supervisor/supervisor.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { patiently, Supervised } from "./supervised.ts";

async function withCluster(supervised: Supervised, servers: number): Promise<Supervisor> {
  const supervisor = await supervised.supervisor();
  await supervisor.startRaft(servers);
  return supervisor;
}

/** Waits until cluster.json has these members. */
async function recorded(supervised: Supervised, ...ids: readonly number[]): Promise<void> {
  await waitFor(`the record of servers ${ids.join(", ")}`, async () => {
    const record = await readClusterRecord(new OsFileSystem(), supervised.stateDirectory);
    return JSON.stringify(record?.members) === JSON.stringify(initialConfiguration(ids));
  });
}

async function commandLine(supervised: Supervised, id: number): Promise<string> {
  const text = await readFile(`/proc/${await supervised.pid(id)}/cmdline`, "utf8");
  return text.split("\0").join(" ");
}

describe("StartServer of an id outside the cluster", () => {
  longTest("M5: starts the server, adds it as a voter and records it", async () => {
    await using supervised = await Supervised.create();
    await withCluster(supervised, 2);
    const others = [await supervised.pid(0), await supervised.pid(1)];
    expect(await supervised.startServer(3)).toBe("");
    const contacts = [0, 1].map((id) => `127.0.0.1:${supervised.basePort + id}`).join(",");
    expect(await commandLine(supervised, 3)).toContain(`--join ${contacts}`);
    expect([await supervised.pid(0), await supervised.pid(1)]).toEqual(others);
    await recorded(supervised, 0, 1, 3);

    // From then on it is a server like any other, also for the next frontend.
    await supervised.kill(3);
    await (await supervised.supervisor()).adoptExistingCluster();
    expect(await supervised.startServer(3)).toBe("");
    expect(await commandLine(supervised, 3)).not.toContain("--join");
  });

  longTest("F1: starts one process per id when calls overlap", async () => {
    await using supervised = await Supervised.create();
    await withCluster(supervised, 1);
    expect(await Promise.all([2, 2, 3].map((id) => supervised.startServer(id)))).toEqual(["", "", ""]);
    await recorded(supervised, 0, 2, 3);
    expect(Array.from(await supervised.pids(), ([id, pids]) => [id, pids.length])).toEqual([
      [0, 1],
      [2, 1],
      [3, 1],
    ]);
  });

  longTest("stops the server if the leader refuses it, and later adds it with its files", async () => {
    await using supervised = await Supervised.create();
    await withCluster(supervised, 1);
    supervised.plan({ refusing: "not now" });
    await supervised.kill(0);
    await supervised.startServer(0);
    expect(await supervised.startServer(1)).toBe("not now");
    expect(await supervised.ids()).toEqual([0]);
    expect(await supervised.files()).toContain("server_1.json");
    supervised.plan({});
    await supervised.kill(0);
    await supervised.startServer(0);
    expect(await supervised.startServer(1)).toBe("");
    expect(await commandLine(supervised, 1)).not.toContain("--join");
    await recorded(supervised, 0, 1);
  });

  longTest("P9: sets a log without a state file aside", async () => {
    await using supervised = await Supervised.create();
    await withCluster(supervised, 1);
    await mkdir(join(supervised.stateDirectory, "server_1"));
    await writeFile(join(supervised.stateDirectory, "server_1/log-0000000000000001.bin"), "old");
    expect(await supervised.startServer(1)).toBe("");
    const aside = (await supervised.files()).find((name) => name.startsWith("server_1.replaced-")) ?? "";
    const log = join(supervised.stateDirectory, aside, "server_1/log-0000000000000001.bin");
    expect(await readFile(log, "utf8")).toBe("old");
  });

  test("I2: refuses an id without a port, and any id if the cluster is full", async () => {
    await using supervised = await Supervised.create();
    await withCluster(supervised, 1);
    expect(await supervised.startServer(60_000)).toContain("does not exist: change base_port");
    const members = initialConfiguration([...Array(MAX_MEMBERS).keys()]);
    const { clusterId } = supervised.cluster ?? { clusterId: "" };
    const record = { state: "started", clusterId, members } as const;
    await writeClusterRecord(new OsFileSystem(), supervised.stateDirectory, record);
    await (await supervised.supervisor()).adoptExistingCluster();
    expect(await supervised.startServer(MAX_MEMBERS)).toBe(
      "the cluster has 15 servers already: remove one before server 15 is added",
    );
    expect(await supervised.ids()).toEqual([0]);
  });

  longTest("F2: quotes the error of a server that cannot join", async () => {
    await using supervised = await Supervised.create();
    await withCluster(supervised, 1);
    supervised.plan({ failing: 1 });
    expect(await supervised.startServer(1)).toBe("server 1 ended with code 1: server 1 was told to fail");
    expect(supervised.cluster?.members).toHaveLength(1);
  });
});

describe("a removed server", () => {
  longTest("is stopped and keeps its files, with which StartServer adds it again", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await withCluster(supervised, 3);
    const state = await readFile(join(supervised.stateDirectory, "server_1.json"), "utf8");
    await supervised.membership.remove(1, null);
    await supervisor.stopRemovedServer(1);
    expect(await supervised.ids()).toEqual([0, 2]);
    await recorded(supervised, 0, 2);
    expect(await readFile(join(supervised.stateDirectory, "server_1.json"), "utf8")).toBe(state);
    await expect(supervisor.replaceServer(1, patiently())).rejects.toMatchObject({
      message: "server 1 is not in the cluster (servers 0, 2): start it (raftkv start-server 1) to add it",
    });
    expect(await supervised.startServer(1)).toBe("");
    await recorded(supervised, 0, 1, 2);
  });

  longTest("is erased by StartRaft like all others", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await withCluster(supervised, 2);
    await supervised.startServer(3);
    await supervised.membership.remove(3, null);
    await supervisor.startRaft(1);
    expect(await supervised.ids()).toEqual([0]);
    const names = await readdir(supervised.stateDirectory);
    expect(names.filter((name) => name.startsWith("server_3"))).toEqual([]);
  });
});

describe("a cluster whose members have changed", () => {
  longTest("P9: has a server replaced with the addresses of today's voters", async () => {
    await using supervised = await Supervised.create();
    const supervisor = await withCluster(supervised, 3);
    await supervised.startServer(3);
    await supervised.membership.remove(1, null);
    await recorded(supervised, 0, 2, 3);
    await supervised.kill(2);
    await rm(join(supervised.stateDirectory, "server_2.json"));
    await supervisor.replaceServer(2, patiently());
    const peers = [0, 2, 3].map((id) => `${id}=127.0.0.1:${supervised.basePort + id}`).join(",");
    expect(await commandLine(supervised, 2)).toContain(`--rejoin --cluster-id`);
    expect(await commandLine(supervised, 2)).toContain(`--peers ${peers}`);
  });

  longTest("P7: is found by its state files when cluster.json is missing", async () => {
    await using supervised = await Supervised.create();
    await withCluster(supervised, 1);
    await supervised.startServer(3);
    await recorded(supervised, 0, 3);
    await supervised.kill(0);
    await supervised.kill(3);
    await rm(join(supervised.stateDirectory, "cluster.json"));
    const { cluster } = supervised;
    const later = await supervised.supervisor();
    expect(await later.adoptExistingCluster()).toEqual(cluster);
    await later.startMembers(patiently());
    expect(await supervised.ids()).toEqual([0, 3]);
  });

  longTest.each([false, true])(
    "does not start a member here that runs on another machine (old files here: %p)",
    async (hasFiles) => {
      await using supervised = await Supervised.create();
      await withCluster(supervised, hasFiles ? 2 : 1);
      if (hasFiles) await supervised.kill(1);
      const { clusterId } = supervised.cluster ?? { clusterId: "" };
      const remote = { id: 1, address: "127.0.0.1:1", voter: true };
      const members = [...initialConfiguration([0]), remote];
      const record = { state: "started", clusterId, members } as const;
      await writeClusterRecord(new OsFileSystem(), supervised.stateDirectory, record);
      const later = await supervised.supervisor();
      await later.adoptExistingCluster();
      await later.startMembers(patiently());
      const elsewhere = {
        code: "failedPrecondition",
        message: `server 1 is at 127.0.0.1:1, not at 127.0.0.1:${supervised.basePort + 1}: start it there`,
      };
      await expect(later.startServer(1, patiently())).rejects.toMatchObject(elsewhere);
      await expect(later.replaceServer(1, patiently())).rejects.toMatchObject(elsewhere);
      expect(await supervised.ids()).toEqual([0]);
    },
  );
});
