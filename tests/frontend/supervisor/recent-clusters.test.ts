import { readdirSync, renameSync } from "node:fs";
import { mkdir, readdir } from "node:fs/promises";
import { join } from "node:path";
import { expect, test } from "bun:test";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { deleteOldestRecentClusters } from "../../../src/frontend/supervisor/recent-clusters.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { Deployment } from "../../harness/deployment.ts";
import { longTest } from "../../long-test.ts";

const recent = (year: number): string => `cluster.recent-${year}-01-01T00-00-00.000Z`;

test("only the oldest directories of StartRaft are deleted, whatever the clock says", async () => {
  await using directory = await temporaryDirectory();
  const [newest, used] = [recent(1999), recent(2000)];
  const kept = [newest, used, recent(2003), recent(2004), `${recent(2001)}.mine`, "cluster.replaced-2000"];
  for (const name of [...kept, recent(2001), recent(2002)]) {
    await mkdir(join(directory.path, name, "server_0"), { recursive: true });
    for (const file of ["cluster.json", "secret", "users_0.jsonl", "server_0.json", "server_0.log"])
      await Bun.write(join(directory.path, name, file), "old");
  }
  await Bun.write(join(directory.path, used, "frontend.lock"), "");
  await deleteOldestRecentClusters(new OsFileSystem(), directory.path, join(directory.path, newest));
  expect((await readdir(directory.path)).toSorted()).toEqual(kept.toSorted());
});

test.each([
  ["the largest", { 2001: "data", 2002: "d\0\0\0\0\0\0\0" }, {}, [2001]],
  ["the longest-lived", {}, { 2002: 1990 }, [2002]],
  ["both", { 2002: "data" }, { 2001: 1990 }, [2001, 2002]],
])(
  "later clusters do not push out %s",
  async (_, logs: Record<number, string>, created: Record<number, number>, older) => {
    await using directory = await temporaryDirectory();
    const years = [2001, 2002, 2003, 2004, 2005, 2006];
    for (const year of years) {
      await Bun.write(join(directory.path, recent(year), "server_0.json"), "old");
      await Bun.write(
        join(directory.path, recent(year), "server_0/log-0000000000000001.bin"),
        logs[year] ?? "d",
      );
    }
    const fs = new OsFileSystem();
    const metadataOf = fs.metadataOf.bind(fs);
    fs.metadataOf = (path) => {
      const year = Number(/recent-(\d+)/.exec(path)?.[1]);
      const metadata = metadataOf(path);
      return metadata && { ...metadata, createdAtMs: Date.UTC(created[year] ?? year) };
    };
    await deleteOldestRecentClusters(fs, directory.path, join(directory.path, recent(2006)));
    expect((await readdir(directory.path)).toSorted()).toEqual([...older, 2004, 2005, 2006].map(recent));
  },
);

longTest(
  "StartRaft keeps a cluster with data, and neither empty clusters nor --erase push it out",
  async () => {
    await using cluster = await Deployment.create();
    const state = join(cluster.directory, "raft_state");
    const kept = (): readonly string[] => readdirSync(state).filter((name) => name.startsWith("cluster.re"));
    await cluster.startFrontend();
    await cluster.startRaft(1);
    await cluster.put("k", "precious");
    for (let count = 0; count < 5; count++) await cluster.startRaft(1);
    expect(await cluster.get("k")).toBeNull();
    await cluster.put("k", "unwanted");
    expect(await cluster.run("new-cluster", "1", "--erase")).toMatchObject({ code: 0 });
    const names = kept();
    expect(names).toHaveLength(1);

    await cluster.stopFrontend("SIGTERM");
    renameSync(state, `${state}.unwanted`);
    renameSync(join(`${state}.unwanted`, ...names), state);
    await cluster.startFrontend("--start", "1");
    expect(await cluster.get("k")).toBe("precious");
    for (let count = 0; count < 4; count++) {
      await cluster.put("k", String(count));
      await cluster.startRaft(1);
    }
    // The largest and the longest-lived may be further ones.
    expect(kept().length).toBeWithin(3, 6);
  },
);
