import { crc32 } from "node:zlib";
import { expect, test } from "bun:test";
import { systemClock } from "../../src/net/system-clock.ts";
import { checksumText } from "../../src/engine/storage/text-record.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { StandbyCopies } from "../../src/standby/kept-copies.ts";
import { readBackupFile } from "../../src/backup/backup-file.ts";
import { DATA_DIRECTORY } from "../../src/sim/lifecycle/drive.ts";
import type { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import { reloadStandbyFromSource } from "../../src/standby/loading.ts";
import { longTest } from "../long-test.ts";
import { after, change } from "./histories.ts";
import { refusalOf } from "./simulated-pair.ts";

/** Resolves to the value of the key "a" in each copy that would survive a power loss. */
async function valuesInCopies({ standby }: SourceAndStandby): Promise<readonly (string | undefined)[]> {
  const values: (string | undefined)[] = [];
  for (const { drive } of standby.machines) {
    const fs = drive.disk.copyDurableState().mount();
    for (const name of (await fs.listDirectory(DATA_DIRECTORY)) ?? []) {
      if (!name.startsWith("standby")) continue;
      await using backup = await readBackupFile(fs, `${DATA_DIRECTORY}/${name}`);
      values.push(backup.state.store.get("a")?.value);
    }
  }
  return values.toSorted();
}

async function reload(pair: SourceAndStandby): Promise<void> {
  expect(await refusalOf(pair, async (parts) => void (await reloadStandbyFromSource(parts)))).toBe("");
}

longTest("Y4: a write that the source has lost unnoticed is in the copy from before the load", () =>
  after({ common: "a=1 b=1", lost: "a=lost", later: "a=2 a=3 b=2 compact" }, async (pair) => {
    expect(await valuesInCopies(pair)).toEqual([]);
    pair.startAgent();
    await pair.source.requireEventually("a load", () => pair.checker.snapshotLoadCount > 1);
    expect(await valuesInCopies(pair)).toEqual(["lost"]);
  }),
);

longTest("Y4: a standby that catches up without a load saves no copy", () =>
  after({ common: "a=1", later: "a=2 a=3" }, async (pair) => {
    await pair.waitForStandbyCatchUp();
    expect(await valuesInCopies(pair)).toEqual([]);
  }),
);

longTest("Y4: --reload saves a copy too, and a member keeps the last three", () =>
  after({ common: "a=1" }, async (pair) => {
    for (const value of [2, 3, 4, 5]) {
      await change(pair, `a=${value}`);
      await reload(pair);
    }
    expect(await valuesInCopies(pair)).toEqual(["2", "3", "4"]);
  }),
);

test("Y4: a copy is refused while it would fill the disk, and saved once there is room", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/data");
  const bytes = Buffer.from("snapshot");
  const info = { totalBytes: bytes.length, checksum: checksumText(crc32(bytes)) };
  const source = { info, read: async () => bytes, close: async () => {} };
  const maintenance = { takeSnapshot: async () => info, openSnapshot: async () => source };
  const diskSpace = { availableBytes: 2 * bytes.length - 1 };
  const copies = new StandbyCopies({
    node: { maintenance, status: () => ({ id: 0 }) },
    machine: { clusterInfo: { standby: { loadIndex: 7 } }, store: { revision: 9 } },
    fs,
    diskSpace,
    stateDirectory: "/data",
    clusterId: "c",
    clock: systemClock,
    log: { warn: () => {} },
  } as never);
  await expect(copies.keepCopy()).rejects.toThrow("needs 16 bytes of free disk space in /data");
  expect(await fs.listDirectory("/data")).toEqual([]);
  diskSpace.availableBytes += 1;
  expect(await copies.keepCopy()).toBe("/data/standby-c-7-9.backup");
});
