/**
 * Rolls a majority back to older volume copies, and lets it accept new writes. The other members still have the writes
 * that the rollback erased. When they restart, they must detect the divergence (rule D5). One with damaged files may
 * instead repair itself from the majority, but must then keep and report those writes (rule P15).
 */
import { dialAndCompareMembers } from "../../health/member-calls.ts";
import { majority } from "../../engine/raft/quorum.ts";
import { check } from "../checks/violation.ts";
import type { WorkloadClients } from "./clients.ts";
import { killClusterAndResetExpectations, mountEmptyVolume } from "./disasters.ts";
import { writeIdsStoredOn } from "./ledger.ts";
import type { SimMachine } from "./machine.ts";
import { destroyStateFile, truncateLastLogFile } from "./mixed-damage.ts";
import type { ClusterSite } from "./site.ts";
import type { Volume } from "./volume.ts";

/** The time within which a member records on disk that a write is committed. */
const COMMIT_INDEX_SAVE_WAIT_MS = 2500;
const ELECTION_WAIT_MS = 2000;
/** The time within which a member compares its set-aside files with its cluster. */
const SET_ASIDE_COMPARISON_WAIT_MS = 12_000;

/**
 * Restarts a majority of the members from older copies of their volumes, and resolves when the cluster is healthy
 * again. `whileForked` runs after both the rolled-back members and the other members have been started. Rejects with
 * Violation.
 */
export async function restartMajorityOnStaleVolumes(
  site: ClusterSite,
  clients: WorkloadClients,
  whileForked?: () => Promise<unknown>,
): Promise<void> {
  const { machines, ledgerOfWrites, environment } = site;
  const { random } = environment;
  // This fault ends by making some members rejoin with empty volumes. A member with --force-new-cluster would try to
  // force a new cluster instead of rejoining, so skip the fault if any member has that flag.
  if (machines.length < 3 || machines.some(({ flags }) => flags.forceNewCluster)) return;
  const rolledBack = [...random.shuffle(machines)];
  const witnesses = rolledBack.splice(majority(machines.length));
  const kept = [...ledgerOfWrites.acknowledgedWriteIds];
  const copies = await copyVolumes(site, rolledBack);
  await runRandomWritesAndElections(site, clients, machines);
  site.traceOperatorAction(`rolls back ${rolledBack.map(({ host }) => host).join(", ")}`);
  environment.faultCounter.increment("rolledBackMajority");
  const lost = ledgerOfWrites.acknowledgedWriteIds.slice(kept.length);
  await killClusterAndResetExpectations(site, kept);
  // A caller that acts while the histories are forked relies on witnesses that stop.
  const isDamaged = whileForked === undefined && site.decideWhetherToInjectFault("damagedWitness", 0.4);
  if (isDamaged) for (const machine of witnesses) damageWitness(site, machine);
  const evidence = new Map(
    witnesses.map((machine) => [machine, writeIdsStoredOn(machine.drive.volume).intersection(new Set(lost))]),
  );
  for (const [machine, copy] of copies) {
    machine.drive.replaceVolume(copy);
    machine.start();
  }
  await site.learnClusterIdFromEach(rolledBack);
  await runRandomWritesAndElections(site, clients, rolledBack);

  if (isDamaged) return checkDamagedWitnessesKeepWrites(site, evidence);
  if (random.chance(0.5))
    await checkDivergedMembersElectNoLeader(site, [...witnesses, ...rolledBack].slice(0, rolledBack.length));
  for (const machine of witnesses) machine.lastExitError = "";
  await site.startInRandomOrder(2000);
  if (whileForked !== undefined) await whileForked();
  await site.requireEventually("the members with the lost writes stop", () =>
    witnesses.every(({ lastExitError }) => lastExitError.includes("another history")),
  );
  await requireDivergenceReported(site, rolledBack, witnesses.length);
  await site.sleep(COMMIT_INDEX_SAVE_WAIT_MS);
  for (const [machine, writes] of evidence) {
    check(
      "Last copy is kept",
      writes.isSubsetOf(writeIdsStoredOn(machine.drive.volume)),
      () => `${machine.host} has dropped lost writes`,
    );
    await rejoinWithEmptyVolume(site, machine);
  }
  await requireOneHistory(site);
}

/** Damages the state file, the snapshots, or the start or the end of the log. */
function damageWitness(site: ClusterSite, machine: SimMachine): void {
  const { volume } = machine.drive;
  const part = site.environment.random.pick(["state", "snapshot", "log", "end"] as const);
  if (part === "state") return destroyStateFile(site, machine);
  if (part === "end") return truncateLastLogFile(site, machine);
  for (const found of volume
    .dataFiles()
    .filter(({ path }) => new RegExp(`^server_\\d+/${part}-`).test(path))) {
    site.traceOperatorAction(`the disk of ${machine.host} zeroes the start of ${found.path}`);
    const zeros = new Uint8Array(Math.min(found.file.size, 400));
    site.ledgerOfWrites.damageFileAndRecordLostCopies(volume, found, () => found.file.overwrite(0, zeros));
  }
  volume.sync();
}

/** Starts each damaged member. If it still has any of the lost writes, it must keep them, and stop or report them. */
async function checkDamagedWitnessesKeepWrites(
  site: ClusterSite,
  evidence: ReadonlyMap<SimMachine, ReadonlySet<number>>,
): Promise<void> {
  for (const [machine, writes] of evidence) {
    const hasStopped = (): boolean => machine.lastExitError.includes("another history");
    machine.lastExitError = "";
    machine.start();
    if (writes.size > 0) {
      await site.requireEventually(
        `${machine.host} stops or votes`,
        () => hasStopped() || site.isEligibleToVote(machine),
      );
      await site.sleep(SET_ASIDE_COMPARISON_WAIT_MS);
      const isReported = hasStopped() || (await site.statusOf(machine))?.vitals?.setAsideWrites !== undefined;
      const isKept = writes.isSubsetOf(writeIdsStoredOn(machine.drive.volume));
      check("Last copy is kept", isKept && isReported, () => {
        return `the repair of ${machine.host} has ${isKept ? "hidden" : "dropped"} writes that the majority has lost`;
      });
    }
    await rejoinWithEmptyVolume(site, machine);
  }
  site.ledgerOfWrites.markAllVolumesRepaired();
  await requireOneHistory(site);
}

async function rejoinWithEmptyVolume(site: ClusterSite, machine: SimMachine): Promise<void> {
  mountEmptyVolume(machine);
  machine.flags.initialClusterState = "rejoin";
  machine.flags.initialCluster = site.machines.map(({ address }) => address);
  machine.start();
  await site.requireEventually(`${machine.host} votes`, () => site.isEligibleToVote(machine));
}

async function requireOneHistory(site: ClusterSite): Promise<void> {
  await requireDivergenceReported(site, site.machines, 0);
  await site.requireEventually("the members have the same keys", () => areStateHashesEqual(site));
}

/**
 * Copies the volumes at one instant. In half of the calls, all members are restarted after the copy, so that a later
 * rollback can reuse a term.
 *
 * Example: the copies are from term 5, and the restart begins term 6. After a rollback to the copies, the members begin
 * term 6 again. The logs before and after the rollback now hold different entries at the same index and term.
 */
export async function copyVolumes(
  site: ClusterSite,
  machines: readonly SimMachine[],
): Promise<ReadonlyMap<SimMachine, Volume>> {
  const copies = new Map(machines.map((machine) => [machine, machine.drive.volume.copy()]));
  if (site.environment.random.chance(0.5)) {
    for (const machine of site.machines) machine.kill();
    for (const machine of site.machines) machine.start();
    await site.learnClusterIdFromEach(site.machines);
  }
  return copies;
}

/** Restarts all members with these volumes, and resolves when they serve. */
export async function restoreVolumes(
  site: ClusterSite,
  copies: ReadonlyMap<SimMachine, Volume>,
): Promise<void> {
  for (const machine of site.machines) machine.kill();
  await site.sleep(1000);
  for (const [machine, copy] of copies) {
    machine.drive.mount(copy);
    machine.start();
  }
  await site.learnClusterIdFromEach(site.machines);
}

/**
 * Adds a random number of terms and writes. It runs before and after a rollback, so that either of the diverged logs
 * may be longer or have the higher term.
 */
async function runRandomWritesAndElections(
  site: ClusterSite,
  clients: WorkloadClients,
  machines: readonly SimMachine[],
): Promise<void> {
  const { random } = site.environment;
  for (let terms = random.int(0, 2); terms >= 0; terms--) {
    for (const machine of machines)
      await site.requireEventually(`${machine.host} accepts a write`, () => clients.put(machine));
    await site.sleep(COMMIT_INDEX_SAVE_WAIT_MS * random.int(1, 2));
    if (terms === 0) return;
    for (const machine of machines) machine.kill();
    for (const machine of machines) machine.start();
  }
}

/**
 * Starts only the members in `mixed`, and checks that they elect no leader. Some of them were rolled back and some were
 * not, so their histories have diverged, and the two groups must not vote for each other. `mixed` is a bare majority,
 * so neither group can win alone.
 */
async function checkDivergedMembersElectNoLeader(
  site: ClusterSite,
  mixed: readonly SimMachine[],
): Promise<void> {
  for (const machine of site.machines) machine.kill();
  for (const machine of mixed) machine.start();
  const hasLeader = async (): Promise<boolean> => {
    const statuses = await site.statusesOf(mixed);
    return statuses.some((status) => status?.role === "leader");
  };
  check(
    "Histories stay apart",
    !(await site.pollUntil(hasLeader, ELECTION_WAIT_MS)),
    () => "members with different histories elect a leader",
  );
}

async function requireDivergenceReported(
  site: ClusterSite,
  machines: readonly SimMachine[],
  count: number,
): Promise<void> {
  for (const machine of machines) {
    const reports = async (): Promise<boolean> => (await site.statusOf(machine))?.forked?.length === count;
    await site.requireEventually(`${machine.host} reports ${count} members with another history`, reports);
  }
}

async function areStateHashesEqual(site: ClusterSite): Promise<boolean> {
  const members = await Promise.all(
    site.machines.map(async (machine, id) => ({
      id,
      address: machine.address,
      server: await site.statusOf(machine),
    })),
  );
  const verdicts = await dialAndCompareMembers(members, site.authenticator.privilegedDialer, site.clock);
  check(
    "Equal hashes",
    verdicts.every(({ state }) => state !== "differs"),
    () => JSON.stringify(verdicts),
  );
  return verdicts.filter(({ state }) => state === "equal").length === members.length;
}
