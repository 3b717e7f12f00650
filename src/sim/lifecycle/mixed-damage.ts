/**
 * Leaves every member damaged or lagging, so that no healthy quorum exists through which a member could rejoin. One
 * member loses only its state file. Its log still has every write, so the cluster must recover without an operator
 * (rule P21).
 */
import { majority } from "../../engine/raft/quorum.ts";
import { stripLogPadding } from "../../engine/storage/log/log-file.ts";
import type { WorkloadClients } from "./clients.ts";
import { requireAllWritesServed } from "./file-copies.ts";
import type { SimMachine } from "./machine.ts";
import type { ClusterSite } from "./site.ts";
import { RECORD_TERMINATOR } from "../../engine/storage/log/log-record.ts";

const WRITE_SETTLE_TIME_MS = 1000;

/** Injects the faults, and resolves when the cluster has recovered from them. Rejects with Violation. */
export async function testRecoveryFromDamageAndLag(
  site: ClusterSite,
  clients: WorkloadClients,
): Promise<void> {
  const { machines } = site;
  const { random, faultCounter } = site.environment;
  if (machines.length < 3) return;
  await requireAllWritesServed(site, clients);
  const complete = random.pick(machines);
  const damaged = [...random.shuffle(machines.filter((each) => each !== complete))];
  const behind = damaged.splice(majority(machines.length) - 1);
  for (const machine of behind) machine.kill();
  for (let left = random.int(2, 8); left > 0; left--)
    await site.requireEventually(`${complete.host} accepts a write`, () => clients.put(complete));
  clients.shouldWrite = false;
  await site.sleep(WRITE_SETTLE_TIME_MS);
  for (const machine of machines) machine.kill();
  faultCounter.increment("mixedDamage");
  destroyStateFile(site, complete);
  for (const machine of damaged) truncateLastLogFile(site, machine);
  for (const machine of [...damaged, ...behind]) if (random.chance(0.5)) destroyStateFile(site, machine);
  await site.startInRandomOrder(3000);
  await requireAllWritesServed(site, clients);
  site.ledgerOfWrites.markAllVolumesRepaired();
  clients.shouldWrite = true;
}

export function destroyStateFile(site: ClusterSite, { host, drive: { volume } }: SimMachine): void {
  site.traceOperatorAction(`the disk of ${host} zeroes its state file`);
  for (const { path, file } of volume.files())
    if (/^server_\d+\.json$/.test(path)) file.overwrite(0, new Uint8Array(file.size));
  volume.sync();
}

export function truncateLastLogFile(site: ClusterSite, { host, drive: { volume } }: SimMachine): void {
  const found = volume.logFiles().at(-1);
  if (found === undefined) return;
  const bytes = stripLogPadding(found.file.read());
  // Cut at a record boundary. A partial record is useless to the member, but can still contain a whole value.
  // `WriteLedger` would find that value, and wrongly count it as an intact copy.
  const size = bytes.subarray(0, -site.environment.random.int(10, 500)).lastIndexOf(RECORD_TERMINATOR) + 1;
  site.traceOperatorAction(`the disk of ${host} cuts off ${found.path} at ${size}`);
  site.ledgerOfWrites.damageFileAndRecordLostCopies(volume, found, () => found.file.truncate(size));
  volume.sync();
}
