/** Fault injectors for operator mistakes with volumes, and for member outages. */
import { END_MARK_FILE } from "../../engine/storage/server-files.ts";
import type { OperatorMistake, Outage } from "../faults/fault-kinds.ts";
import { stopOrKill, type FaultInjector, type FaultContext, type UndoFaultCallback } from "./fault.ts";
import type { SimMachine } from "./machine.ts";
import { Volume } from "./volume.ts";

/**
 * How long a member is down while its volume is replaced by an older copy. The other members elect a leader and
 * replicate meanwhile.
 */
const VOLUME_ROLLBACK_DOWNTIME_MS = 2000;
const TIME_FOR_MEMBER_TO_START_MS = 1000;
/** A rough upper bound on how many file operations of one rebuild or rejoin match `INTERRUPTIBLE_OPERATION`. */
const MAX_FILE_OPS_BEFORE_INTERRUPT = 20;
const INTERRUPTIBLE_OPERATION = /^(?:rename|removeFile|syncDirectory|append\.truncate)$/;

export const OUTAGE_ACTIONS: Readonly<Record<Outage, FaultInjector>> = {
  async memberDown(context, machine) {
    await stopOrKill(context, machine);
    return () => machine.start();
  },
  async powerCut({ faultImpact }, machine) {
    faultImpact.addEffects(machine, "markBehind");
    machine.losePower();
    return () => machine.start();
  },
  async memberCutOff({ site }, { host }) {
    site.isolatedHosts.add(host);
    return () => void site.isolatedHosts.delete(host);
  },
};

export const OPERATOR_MISTAKE_ACTIONS: Readonly<Record<OperatorMistake, FaultInjector>> = {
  /**
   * Starts the member with its volume unmounted. The undo mounts the volume, either while the member runs or before its
   * next start.
   */
  missingVolume: withOneVolumeFaultPerMachine(async (context, machine) => {
    const { site, random, faultImpact } = context;
    const [own, mountPoint] = [machine.drive.volume, new Volume()];
    await restartWithVolume(context, machine, mountPoint);
    return async () => {
      if (random.chance(0.5)) await stopOrKill(context, machine);
      const { autoRejoin, initialClusterState, initialCluster } = machine.flags;
      const mayRejoin = autoRejoin || initialClusterState === "rejoin" || initialCluster.length === 1;
      if (mayRejoin && site.machines.length > 1)
        faultImpact.addEffects(machine, "impaired", "formerIncarnation");
      machine.drive.mount(own);
      site.ledgerOfWrites.discardVolume(mountPoint);
      machine.start();
    };
  }),

  /**
   * Replaces the volume by an empty one. The returned undo function restarts the member with --rejoin, unless it
   * already votes again. The member keeps that flag for later starts.
   */
  emptiedVolume: withOneVolumeFaultPerMachine(async (context, machine) => {
    const { site, faultImpact } = context;
    if (site.machines.length === 1) return null;
    faultImpact.addEffects(machine, "impaired");
    site.ledgerOfWrites.discardVolume(await restartWithVolume(context, machine, new Volume()));
    return async () => {
      if (await site.isEligibleToVote(machine)) return;
      machine.flags.initialClusterState = "rejoin";
      machine.flags.initialCluster = site.machines.map(({ address }) => address);
      site.ledgerOfWrites.discardVolume(await restartWithVolume(context, machine, new Volume()));
    };
  }),

  olderCopy: withOneVolumeFaultPerMachine(async (context, machine) => {
    const { site, faultImpact, volumeCopiesBeforeRound } = context;
    const backup = volumeCopiesBeforeRound.get(machine);
    if (backup === undefined || faultImpact.isMajorityAffectedByFaults) return null;
    await stopOrKill(context, machine);
    await site.sleep(VOLUME_ROLLBACK_DOWNTIME_MS);
    faultImpact.addEffects(machine, "impaired", "rolledBack");
    site.ledgerOfWrites.discardVolume(await restartWithVolume(context, machine, backup.copy()));
    return () => {};
  }),

  /**
   * Starts a clone of the member at another address, while the original is running or stopped. `FaultRound` kills the clone
   * after the cluster has recovered.
   */
  clonedVolume: withOneVolumeFaultPerMachine(async (context, machine) => {
    const { site, random, faultImpact, machinesWithWrongVolumeOrClone } = context;
    const { spareMachine } = site;
    if (
      site.machines.length === 1 ||
      machinesWithWrongVolumeOrClone.has(spareMachine) ||
      faultImpact.isMajorityAffectedByFaults
    )
      return null;
    machinesWithWrongVolumeOrClone.add(spareMachine);
    if (random.chance(0.5)) await stopOrKill(context, machine);
    // While the original is unreachable, peers accept the clone as the same member at a new address. Each of the two
    // processes lacks the writes that the other has acknowledged since the copy. To the peers, the member therefore
    // seems to have been rolled back.
    faultImpact.addEffects(machine, "impaired", "rolledBack");
    spareMachine.drive.mount(machine.drive.volume.copy());
    site.ledgerOfWrites.volumes.delete(spareMachine.drive.volume);
    spareMachine.flags = { ...machine.flags };
    spareMachine.start();
    return () => machine.start();
  }),

  /**
   * Swaps the volumes of two members. With etcd's flags, a member's identity comes from its files. Each member
   * therefore comes back at the other's address.
   */
  swappedVolumes: withOneVolumeFaultPerMachine(async (context, machine) => {
    const { site, random, faultImpact, machinesWithWrongVolumeOrClone } = context;
    const other = random.pick(site.machines);
    if (
      machinesWithWrongVolumeOrClone.has(other) ||
      other.flags.forceNewCluster !== machine.flags.forceNewCluster
    )
      return null;
    machinesWithWrongVolumeOrClone.add(other);
    faultImpact.addEffects(other);
    const swap = async (): Promise<void> => {
      await stopOrKill(context, other);
      const volume = await restartWithVolume(context, machine, other.drive.volume);
      await restartWithVolume(context, other, volume);
    };
    await swap();
    if (random.chance(0.5) && site.isolatedHosts.size === 0) {
      await site.sleep(TIME_FOR_MEMBER_TO_START_MS);
      const worksOrExits = async (): Promise<boolean> =>
        !machine.isServing || (await site.statusOf(machine))?.leaderId !== undefined;
      await site.requireEventually(`${machine.host} follows a leader or exits`, worksOrExits);
    }
    return () => swap().then(() => void machinesWithWrongVolumeOrClone.delete(other));
  }),
};

/**
 * Arranges to kill the member, or cut its power, after a random number of file operations during startup. The member
 * then restarts at once.
 */
export function interruptStart({ site, random }: FaultContext, machine: SimMachine): UndoFaultCallback {
  const { timeline, faultCounter } = site.environment;
  const interrupt = (): void => {
    faultCounter.increment("startInterrupted");
    if (random.chance(0.5)) machine.kill();
    else {
      // Sync the `synced-end` file before the power cut. With an outdated file, the member could not always detect
      // missing log entries, so the simulator could no longer report their loss as a bug.
      for (const { name, file } of machine.drive.volume.files()) if (name === END_MARK_FILE) file.sync();
      machine.losePower();
    }
    machine.start();
  };
  let stepsLeft = random.intSkewedToMin(1, MAX_FILE_OPS_BEFORE_INTERRUPT);
  machine.drive.onOperation = (name) => {
    if (machine.isServing || !machine.hasStartedWithFiles || !INTERRUPTIBLE_OPERATION.test(name)) return;
    stepsLeft -= 1;
    if (stepsLeft === 0) timeline.schedule(0, interrupt);
  };
  return () => void (machine.drive.onOperation = () => {});
}

function withOneVolumeFaultPerMachine(fault: FaultInjector): FaultInjector {
  return async (context, machine) => {
    const { machinesWithWrongVolumeOrClone } = context;
    if (machinesWithWrongVolumeOrClone.has(machine)) return null;
    machinesWithWrongVolumeOrClone.add(machine);
    const undo = await fault(context, machine);
    if (undo === null) machinesWithWrongVolumeOrClone.delete(machine);
    return (
      undo &&
      (async () => {
        await undo();
        machinesWithWrongVolumeOrClone.delete(machine);
      })
    );
  };
}

/** Restarts the member on `volume`, and resolves to the former volume. */
async function restartWithVolume(
  context: FaultContext,
  machine: SimMachine,
  volume: Volume,
): Promise<Volume> {
  const former = machine.drive.volume;
  await stopOrKill(context, machine);
  machine.drive.mount(volume);
  machine.start();
  return former;
}
