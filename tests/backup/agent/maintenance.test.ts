import { expect, spyOn, test } from "bun:test";
import { ArchiveMaintenance } from "../../../src/backup/maintenance/archive-maintenance.ts";
import { runningBackup } from "./scripted-backup.ts";

test("upkeep runs every four minutes, merges only after a write, and has what it finds damaged proven", async () => {
  using run = spyOn(ArchiveMaintenance.prototype, "runRound");
  const { backup, store, member, agent } = await runningBackup({ listingIntervalMs: 1e6 });
  member.delayMs = 300;
  await backup.pass(241_000);
  for (const value of "abcdefghijkl") await backup.write(value);
  await backup.pass(120_000);
  expect([run.mock.calls, backup.proofs.length]).toEqual([[["a", false, 1]], 1]);
  store.damage([...store.objects.keys()].findLast((name) => name.includes("/log/")) ?? "", "truncate");
  await backup.write("m");
  await backup.pass(2000);
  agent.abort();
  await backup.pass(1);
  expect([run.mock.calls.slice(1), backup.proofs.length]).toEqual([[["a", true, 1]], 2]);
});
