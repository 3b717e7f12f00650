/** The ways in which an operator makes a new cluster of an old one, with the flags left in afterwards. */
import { takeSnapshotOf } from "../../backup/leader-snapshot.ts";
import { nullIfExpected } from "../../base/errors.ts";
import type { Machine } from "./machine.ts";
import type { Site } from "./site.ts";
import { Volume } from "./volume.ts";

const SYNC_MS = 500;
const BACKUP_PATH = "/backup";
/** Longer than the timeout of a client. */
const CALLS_END_MS = 3000;

/** Forces a new cluster at one member. The others return with their old files, and must stop. Then they are added again. */
export async function forceCluster(
  site: Site,
  hasRead: (survivor: Machine) => Promise<boolean>,
): Promise<void> {
  const { machines, ledger, environment } = site;
  const survivor = environment.random.pick(machines);
  if (survivor.flags.forceNewCluster) return;
  const others = machines.filter((machine) => machine !== survivor);
  // Later writes may be only at the other members.
  const kept = [...ledger.acknowledged];
  await site.require(`${survivor.host} has all writes`, () => hasRead(survivor));
  // A member can serve a committed write before its own disk has it.
  await site.sleep(SYNC_MS);
  site.record(`forces a new cluster at ${survivor.host}`);
  environment.faults.count("forcedCluster");
  await abandon(site, kept);
  survivor.flags.forceNewCluster = true;
  survivor.start();
  await site.adopt(survivor);
  for (const machine of others) {
    machine.lastError = "";
    machine.start();
  }
  await site.require("the old members stop", () => others.every(({ lastError }) => lastError !== ""));
  for (const machine of others) emptyVolume(site, machine);
  await site.grow([survivor]);
}

/** Restores a backup at all members. The flag stays, so every later start is a second restore, which must change nothing. */
export async function restoreCluster(site: Site): Promise<void> {
  const { machines, ledger, environment } = site;
  const kept = [...ledger.acknowledged];
  const backup = await takeBackup(site, machines[0]).catch(nullIfExpected);
  if (backup === null) return;
  site.record("restores a backup");
  environment.faults.count("repeatedRestore");
  await abandon(site, kept);
  const initialCluster = machines.map(({ address }) => address);
  for (const machine of machines) {
    emptyVolume(site, machine);
    const files = machine.drive.disk.mount();
    await files.writeFile(BACKUP_PATH, backup);
    await files.syncFile(BACKUP_PATH);
    await files.syncDirectory("/");
    machine.flags = {
      ...machine.flags,
      initialCluster,
      state: "new",
      forceNewCluster: false,
      restore: BACKUP_PATH,
    };
    machine.start();
  }
  for (const machine of machines) await site.adopt(machine);
}

async function takeBackup({ authenticator }: Site, { address }: Machine): Promise<Buffer | null> {
  const request = { anyServer: true, withoutLeader: false };
  using snapshot = await takeSnapshotOf(authenticator.asServer, { id: 0, address }, request, CALLS_END_MS);
  return snapshot && Buffer.concat(await Array.fromAsync(snapshot.chunks(new AbortController().signal)));
}

/** Kills all members. The next cluster must have only the writes `kept`. */
export async function abandon(site: Site, kept: number[]): Promise<void> {
  for (const machine of site.machines) machine.kill();
  await site.sleep(CALLS_END_MS);
  site.ledger.acknowledged = kept;
  site.disown();
}

export function emptyVolume({ ledger }: Site, machine: Machine): void {
  machine.kill();
  ledger.volumes.delete(machine.drive.volume);
  machine.drive.mount(new Volume());
}
