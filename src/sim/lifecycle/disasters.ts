/** Disaster recovery with --force-new-cluster and --restore. The operator leaves these flags set afterwards. */
import { SnapshotCall } from "../../backup/download/snapshot-call.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { STATE_COPY_FILE, serverIdOfStateFile } from "../../engine/storage/server-files.ts";
import { compactionRequest, nestedField, etcdRequest } from "../world/clients/etcd-messages.ts";
import type { SimMachine } from "./machine.ts";
import type { ClusterSite } from "./site.ts";
import { Volume } from "./volume.ts";

export const TIME_FOR_FSYNC_TO_FINISH_MS = 500;
const COMPARED_VALUE = "a value that a transaction compares";
const BACKUP_PATH = "/backup";
/** The time until all in-flight calls have ended: longer than a client's timeout. */
const CALL_DRAIN_WAIT_MS = 3000;

/**
 * Restarts one member with --force-new-cluster. The other members then start with their old files, and must exit.
 * Finally they are added to the new cluster with empty volumes.
 */
export async function runForceNewClusterScenario(
  site: ClusterSite,
  hasRead: (survivor: SimMachine) => Promise<boolean>,
): Promise<void> {
  const { machines, ledgerOfWrites, environment } = site;
  const survivor = environment.random.pick(machines);
  if (survivor.flags.forceNewCluster) return;
  const others = machines.filter((machine) => machine !== survivor);
  await site.callEtcdApi(survivor, etcdRequest("KV/Put", [1, "compared"], [2, COMPARED_VALUE]));
  // Only the writes acknowledged so far must survive. Later ones may never reach the survivor.
  const kept = [...ledgerOfWrites.acknowledgedWriteIds];
  await site.requireEventually(`${survivor.host} has all writes`, () => hasRead(survivor));
  // Wait for the survivor's fsync: a member can serve a committed write before its own disk has it.
  await site.sleep(TIME_FOR_FSYNC_TO_FINISH_MS);
  site.traceOperatorAction(`forces a new cluster at ${survivor.host}`);
  environment.faultCounter.increment("forcedCluster");
  await killClusterAndResetExpectations(site, kept);
  if (environment.random.chance(0.5)) destroyStateFile(site, survivor);
  survivor.flags.forceNewCluster = true;
  survivor.start();
  await site.learnClusterIdFrom(survivor);
  // The backup simulator also runs this scenario, but must skip `forceNewClusterAfterValueLoss`. That simulator reads
  // every value after each applied entry, so a destroyed value would crash the member. Its runs are recognised by their
  // `settings.lifecycle`, which lacks "forcedCluster".
  const mayLoseValue = environment.settings.lifecycle?.includes("forcedCluster") === true;
  if (mayLoseValue && environment.random.chance(0.5)) await forceNewClusterAfterValueLoss(site, survivor);
  await site.requireEventually(`${survivor.host} has kept all writes`, () => hasRead(survivor));
  for (const machine of others) {
    machine.lastExitError = "";
    machine.start();
  }
  await site.requireEventually("the old members stop", () =>
    others.every(({ lastExitError }) => lastExitError !== ""),
  );
  for (const machine of others) mountEmptyVolume(machine);
  await site.addRemainingMembers([survivor]);
}

/** Deletes or empties the state file, but only if the member has written an up-to-date copy of it. */
function destroyStateFile(site: ClusterSite, { host, drive }: SimMachine): void {
  const files = drive.volume.files();
  const state = files.find(({ path }) => serverIdOfStateFile(path) !== null);
  const copy = files.find(({ path }) => path === state?.path.replace(".json", `/${STATE_COPY_FILE}`));
  if (state === undefined || copy === undefined || Buffer.compare(state.file.read(), copy.file.read()) !== 0)
    return;
  site.traceOperatorAction(`finds the state file of ${host} destroyed`);
  if (site.environment.random.chance(0.5)) state.parent.remove(state.name);
  else state.file.truncate(0);
}

/**
 * Checks that --force-new-cluster succeeds even if the log needs a value that is lost (rule B5). Commits a transaction
 * that compares a key's value, and then destroys that value on disk, so that the transaction cannot be replayed.
 * `machine` must already be running with --force-new-cluster.
 */
async function forceNewClusterAfterValueLoss(site: ClusterSite, machine: SimMachine): Promise<void> {
  const isGreater = nestedField(1, [1, 1], [2, 3], [3, "compared"], [7, "a"]);
  await site.callEtcdApi(
    machine,
    etcdRequest("KV/Txn", isGreater, nestedField(2, nestedField(2, [1, "churn"]))),
  );
  await site.callEtcdApi(machine, etcdRequest("KV/DeleteRange", [1, "compared"]));
  machine.kill();
  site.traceOperatorAction(`finds a value lost that the log of ${machine.host} needs`);
  for (const { name, file } of machine.drive.volume.files()) {
    const offset = name.endsWith(".values") ? Buffer.from(file.read()).lastIndexOf(COMPARED_VALUE) : -1;
    if (offset >= 0) file.overwrite(offset, Buffer.from("?"));
  }
  removeForcedMarkerAndStart(machine);
  await site.learnClusterIdFrom(machine);
  const answer = await site.callEtcdApi(machine, etcdRequest("KV/Put", [1, "churn"]));
  if (site.isFromExpectedCluster(answer))
    await site.callEtcdApi(
      machine,
      compactionRequest(Number(answer.repeatedMessageField(1)[0]?.bigIntegerField(3))),
    );
}

/** Deletes the `.forced` marker file, so that --force-new-cluster applies again, and starts the member. */
export function removeForcedMarkerAndStart(machine: SimMachine): void {
  for (const { name, parent } of machine.drive.volume.files())
    if (name.endsWith(".forced")) parent.remove(name);
  machine.start();
}

/**
 * Restores one backup at all members, `times` times. `writeWhatIsLost` runs before each. --restore stays set
 * afterwards, and must have no effect at later starts.
 */
export async function restoreSiteFromBackup(
  site: ClusterSite,
  writeWhatIsLost?: () => Promise<unknown>,
  times: number = 1,
): Promise<void> {
  const { machines, ledgerOfWrites } = site;
  const kept = [...ledgerOfWrites.acknowledgedWriteIds];
  const backup = await takeBackup(site, machines[0]).catch(nullIfRaftKvError);
  if (backup === null) return;
  for (let left = times; left > 0; left--) {
    await writeWhatIsLost?.();
    await restartFromBackup(site, backup, [...kept]);
  }
}

async function restartFromBackup(site: ClusterSite, backup: Buffer, kept: number[]): Promise<void> {
  const { machines, environment } = site;
  site.traceOperatorAction("restores a backup");
  environment.faultCounter.increment("repeatedRestore");
  await killClusterAndResetExpectations(site, kept);
  const initialCluster = machines.map(({ address }) => address);
  for (const machine of machines) {
    mountEmptyVolume(machine);
    const files = machine.drive.disk.mount();
    await files.writeFile(BACKUP_PATH, backup);
    await files.syncFile(BACKUP_PATH);
    await files.syncDirectory("/");
    machine.flags = {
      ...machine.flags,
      initialCluster,
      initialClusterState: "new",
      forceNewCluster: false,
      restore: BACKUP_PATH,
    };
    machine.start();
  }
  await site.learnClusterIdFromEach(machines);
}

export async function takeBackup(
  { authenticator }: ClusterSite,
  { address }: SimMachine,
): Promise<Buffer | null> {
  const request = { anyServer: true, withoutLeader: false };
  using call = new SnapshotCall(authenticator.privilegedDialer, address, request);
  using snapshot = await call.receive({ memberAddress: address, leaderId: 0 }, CALL_DRAIN_WAIT_MS);
  return snapshot && Buffer.concat(await Array.fromAsync(snapshot.chunks(new AbortController().signal)));
}

/** Kills all members before the cluster is replaced. From now on, only the writes in `kept` are required to survive. */
export async function killClusterAndResetExpectations(site: ClusterSite, kept: number[]): Promise<void> {
  for (const machine of site.machines) machine.kill();
  await site.sleep(CALL_DRAIN_WAIT_MS);
  site.ledgerOfWrites.acknowledgedWriteIds = kept;
  site.forgetClusterId();
}

export function mountEmptyVolume(machine: SimMachine): void {
  machine.kill();
  machine.drive.replaceVolume(new Volume());
}
