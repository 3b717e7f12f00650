import { expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { ForcedStartMarker } from "../../../src/server/lifecycle/facts/force-mark.ts";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import { forceNewClusterOnDisk } from "../../../src/engine/storage/recovery/forced-cluster.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { readIdentities } from "../../../src/engine/storage/state-file.ts";
import { writeClusterRecord } from "../../../src/frontend/supervisor/cluster-record.ts";
import { append, group, put, term } from "../../engine/storage/sample-log.ts";
import { Supervised } from "./supervised.ts";

const fs = new OsFileSystem();

/** Server 0 has a damaged state file, server 1 an entry, and server 2 none. */
async function stoppedCluster(): Promise<Supervised> {
  const supervised = await Supervised.create();
  const { stateDirectory } = supervised;
  const cluster = { clusterId: "old", members: initialConfiguration([0, 1, 2]) };
  for (const serverId of [0, 1, 2]) {
    await createServerStorage(fs, stateDirectory, { ...cluster, serverId }, { hardState: term(1) });
  }
  await writeClusterRecord(fs, stateDirectory, { ...cluster, state: "started" });
  const { storage } = await openServerStorage(fs, stateDirectory, 1);
  await storage.persist(group(null, append(put(1, 1, "k", "v"))));
  await storage.close();
  await Bun.write(`${stateDirectory}/server_0.json`, "{");
  return supervised;
}

async function expectOnlySurvivor(supervised: Supervised, clusterId: string | undefined): Promise<void> {
  expect(supervised.cluster).toMatchObject({ clusterId, members: [{ id: 1, voter: true }] });
  expect(await readIdentities(fs, supervised.stateDirectory)).toMatchObject([{ clusterId, serverId: 1 }]);
  const aside = (await supervised.files()).filter((name) => name.includes(".replaced-"));
  expect(aside.map((name) => name.split(".")[0])).toEqual(["server_0", "server_2"]);
}

test("B5, B6: a frontend forces the most complete server once, and sets the others aside", async () => {
  await using supervised = await stoppedCluster();
  const forced = await (await supervised.supervisor()).adoptExistingCluster({ revisionBump: 0 });
  expect(forced?.clusterId).not.toBe("old");
  await (await supervised.supervisor()).adoptExistingCluster({ revisionBump: 0 });
  await expectOnlySurvivor(supervised, forced?.clusterId);
});

test("B5: a frontend without the flag completes a change that was interrupted, or made by hand", async () => {
  await using supervised = await stoppedCluster();
  await forceNewClusterOnDisk(fs, supervised.stateDirectory, 1, {
    newClusterId: "new",
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  });
  await (await supervised.supervisor()).adoptExistingCluster();
  await expectOnlySurvivor(supervised, "new");
});

test.each(["destroyed", "deleted"])(
  "B5: a frontend forces the most complete server, whose state file is %s",
  async (how) => {
    await using supervised = await stoppedCluster();
    const stateFile = `${supervised.stateDirectory}/server_1.json`;
    if (how === "deleted") rmSync(stateFile);
    else await Bun.write(stateFile, "{");
    const forced = await (await supervised.supervisor()).adoptExistingCluster({ revisionBump: 0 });
    await expectOnlySurvivor(supervised, forced?.clusterId);
  },
);

test("B6: a frontend repeats a refusal until it has started without the flag", async () => {
  await using supervised = await stoppedCluster();
  await new ForcedStartMarker(fs, supervised.stateDirectory, "frontend").write("server 3 leads the cluster");
  await expect((await supervised.supervisor()).adoptExistingCluster({ revisionBump: 0 })).rejects.toThrow(
    "waits for an operator",
  );
  await (await supervised.supervisor()).adoptExistingCluster();
  const forced = await (await supervised.supervisor()).adoptExistingCluster({ revisionBump: 0 });
  await expectOnlySurvivor(supervised, forced?.clusterId);
});
