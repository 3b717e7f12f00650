import { expect } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { isLogFile } from "../../../src/engine/storage/server-files.ts";
import { WorkloadClients } from "../../../src/sim/lifecycle/clients.ts";
import { replaceLostValueFilesWithEmpty } from "../../../src/sim/lifecycle/disk-faults.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { atSite } from "../../server/recording/simulated-site.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { longTest } from "../../long-test.ts";

function loseOldestValues(
  { ledgerOfWrites }: ClusterSite,
  { drive: { volume } }: SimMachine,
  what: "file" | "content",
): void {
  const found = requireDefined(
    volume.dataFiles().find(({ name }) => name.endsWith(".values")),
    "values were written",
  );
  const { parent, name, file } = found;
  ledgerOfWrites.damageFileAndRecordLostCopies(volume, found, () =>
    what === "file" ? parent.remove(name) : file.overwrite(0, new Uint8Array(file.size)),
  );
}

function heldLogFilesOf({ drive: { volume } }: SimMachine) {
  const named = volume.files().filter(({ name }) => /^server_\d+\.json$/.test(name));
  const state = named.map(({ file }) => Buffer.from(file.read(0, file.size)).toString()).join();
  return volume.files().filter(({ name }) => isLogFile(name) && !state.includes(name));
}

async function loseLastCopy(site: ClusterSite): Promise<void> {
  const [behind, ...others] = site.machines;
  const clients = new WorkloadClients(site, { done: 0, unknown: 0, failed: 0 });
  const write = async (): Promise<void> => {
    for (let count = 0; count < 50; count++) await clients.put(others[0] ?? behind);
    await site.sleep(6000);
  };
  await site.bootstrap();
  await write();
  await behind.stop();
  await write();
  // The log files that are held for the member would have the values.
  for (const machine of others) {
    await machine.stop();
    for (const { parent, name } of heldLogFilesOf(machine)) parent.remove(name);
    machine.start();
  }
  // A former leader may hold log files, too, and would repair its values from them.
  for (const { parent, name } of heldLogFilesOf(behind)) parent.remove(name);
  await site.requireEventually("a write", () => clients.put(others[0] ?? behind));
  loseOldestValues(site, behind, "file");
  expect(site.ledgerOfWrites.irreplaceableFiles(behind.drive.volume)).toHaveLength(0);
  for (const machine of others) loseOldestValues(site, machine, "content");
  behind.start();
  expect(await site.pollUntil(() => clients.put(behind), 5000)).toBe(false);
  await replaceLostValueFilesWithEmpty(site);
  await site.requireEventually("a write", () => clients.put(behind));
  expect(await clients.verifyAllWrites(behind)).toBe(true);
}

longTest(
  "a member that needs a snapshot catches up when the operator gives up the values of a missing file",
  async () => {
    const usual = settingsFromSeed(1);
    const settings = { ...usual, snapshot: { ...usual.snapshot, everyEntries: 10, keepEntries: 0 } };
    await atSite(1, loseLastCopy, settings);
  },
);
