/**
 * Simulates a standby cluster. Each round injects faults into the source, the standby and the replication agents, then
 * undoes them. The standby must then catch up.
 *
 * The seeds 22, 54, 86 and so on have two clusters, a source and its standby, and run the real code of `raftkv follow`.
 * Steps are small, so most loads are staged. Clients change the source's keys, leases and users. Each run ends with a
 * takeover.
 *
 * - agents: stopped or killed; two at once; restarted in a loop; away until the source is far ahead, or has compacted
 * - both sides: crashes, power cuts and partitions, also during a load
 * - the standby: a full disk; the alarm NOSPACE; a damaged staged part; a member that rejoins during a load
 * - the source: restored, rolled back or emptied, and then written to and compacted; lost
 * - takeovers: killed and repeated; aborted; a lifted fence, also out of sight; a new user behind the fence; a source
 *   that stops too early, restarts, is mistaken for lost, or returns; a member of the source that is only cut off
 *
 * The run looks at the state of every member after each entry, and calls the standby as a client. It checks these
 * properties:
 *
 * - Standby is true. Its members have and serve only keys that the source had at that revision. Their hashes agree, and
 *   no difference is reported. It has every write up to the time that it reports.
 * - Last copy is kept. A source that has lost writes does not replace the standby's data before `--reload`.
 * - Rights. The standby gets no keys that are newer than its users, unless its notes say so.
 * - Source is spared. A process has one watch of the source, without fragments, and an agent's does not begin far
 *   behind. All agents together ask for four snapshots at once, and then one in 5 s. They ask for fewer in a restart
 *   loop, and make no call for a full standby.
 * - Leases have the source's TTLs, and their whole time at the opening. A source that a supervisor restarts renews none
 *   after that.
 * - Standby is passive. Only steps change keys, leases and users. Writes, renewals and linearizable reads fail.
 * - Standby catches up within 90 s of the remedies. It may ask for `--reload` only if the source has changed its
 *   history.
 * - Takeover is safe. The standby opens only when no member of the source listens. Unless the source is lost, it then
 *   has the source's keys, leases and users, and the acknowledged writes. It is sealed only with what the source had
 *   behind its fence, and not after the fence is lifted. After an abort the source takes writes, and after a takeover
 *   it does not. The revisions of a lost source are not used again, and the standby has the writes that the plan of
 *   `--source-is-lost` promises.
 *
 * The source is RaftKV. Standby runs do not cover etcd's own behaviour, TLS, logins with passwords, `--stopped`, or
 * changes of members. A source that loses writes always keeps a key of its new history: without such a trace, the loss
 * looks like a missed compaction.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { STANDBY_REPLICATION_FAULTS, type StandbyReplicationFault } from "../faults/fault-kinds.ts";
import type { OutcomeCounts } from "../lifecycle/clients.ts";
import { mountEmptyVolume, restoreSiteFromBackup } from "../lifecycle/disasters.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import type { Random } from "../../base/random.ts";
import { STANDBY_AGENT_HOST } from "./follow-process.ts";
import {
  letStandbyFallFarBehind,
  simulateStandbyOutOfSpace,
  killAgentAtEachSnapshotRequest,
} from "./source-load-faults.ts";
import { wipeSource, loseWrites, rollBackSourceClusterDisks } from "./lost-writes.ts";
import { SourceAndStandby } from "./site-pair.ts";
import { TakeoverScenarios } from "./takeovers.ts";

export class StandbyFaultRounds {
  readonly #clusters: SourceAndStandby;
  readonly #random: Random;

  constructor(source: ClusterSite, outcomes: OutcomeCounts) {
    this.#clusters = new SourceAndStandby(source, outcomes);
    this.#random = source.environment.random;
  }

  /** Runs the rounds, then the takeovers. Rejects with Violation if a check fails. */
  async run(rounds: number): Promise<void> {
    const pair = this.#clusters;
    const { source, standby, workload } = pair;
    const { random, settings, faultCounter, fail } = source.environment;
    const kinds = STANDBY_REPLICATION_FAULTS.filter((kind) => settings.lifecycle?.includes(kind));
    await Promise.all([source.bootstrap(), standby.bootstrap()]);
    // Write a key that is never deleted. If the source compacts past the standby's revision, the agent cannot compare
    // their histories. It falls back on comparing old keys (standby/ancestry-check.ts), so the clusters must have at
    // least one key in common.
    await source.requireEventually("the source has a key", () => workload.putPermanentKey());
    await workload.sendRandomWrites();
    workload.checkStandbyUntilTakeover().catch(fail);
    for (let round = 0; round < rounds; round++) {
      for (const kind of random.shuffle(kinds).slice(0, random.int(2, 3))) {
        pair.ensureAgentRunning();
        source.traceOperatorAction(kind);
        faultCounter.increment(kind);
        await this.#faultInjectors[kind]();
      }
      await workload.sendRandomWrites();
      await pair.waitForStandbyCatchUp();
      faultCounter.increment("recovered");
    }
    await new TakeoverScenarios(pair).run();
    await pair.stopOrKillAgents();
    standby.close();
  }

  /** One function per kind of fault. Each injects the fault and ends it before resolving. */
  readonly #faultInjectors: Readonly<Record<StandbyReplicationFault, () => Promise<void>>> = {
    followerKilled: () => this.#injectFaultDuringWrites(() => this.#clusters.stopOrKillAgents()),
    secondFollower: () => this.#injectFaultDuringWrites(() => this.#clusters.startAgent()),
    sideCrashed: async () => {
      const machines = this.#pickMachines(this.#pickSourceOrStandby());
      await this.#injectFaultDuringWrites(() => {
        for (const machine of machines) machine[this.#random.pick(["kill", "losePower"] as const)]();
      });
      for (const machine of machines) machine.start();
    },
    sideCutOff: async () => {
      const { isolatedHosts } = this.#clusters.source;
      const hosts = this.#random.chance(0.2)
        ? [STANDBY_AGENT_HOST]
        : this.#pickMachines(this.#pickSourceOrStandby()).map(({ host }) => host);
      await this.#injectFaultDuringWrites(() => hosts.forEach((host) => isolatedHosts.add(host)));
      isolatedHosts.clear();
    },
    standbyDiskFull: async () => {
      const disks = this.#pickMachines(this.#clusters.standby).map(({ drive }) => drive.disk);
      await this.#injectFaultDuringWrites(() =>
        disks.forEach((disk) => (disk.capacityBytes = disk.usedBytes)),
      );
      for (const disk of disks) disk.capacityBytes = Infinity;
    },
    loadDisturbed: async () => {
      await this.#startSnapshotReloadAndWaitUntil((machine) => this.#hasPartialSnapshotLoad(machine));
      await this.#faultInjectors[
        this.#random.pick(["followerKilled", "sideCrashed", "sideCutOff", "standbyDiskFull"] as const)
      ]();
    },
    rejoinDuringLoad: async () => {
      const { standby } = this.#clusters;
      if (standby.machines.length === 1) return;
      await this.#startSnapshotReloadAndWaitUntil((machine) => this.#hasPartialSnapshotLoad(machine));
      // The agent is partway through reloading the standby. Make all standby members take Raft snapshots now. The
      // member that loses its volume below will receive the partly copied data in a snapshot, instead of through the
      // log.
      await Promise.all(
        standby.machines.map(({ address }) => {
          const client = new RpcClient("KeyValueStore", address, standby.authenticator.privilegedDialer);
          return client.call("TakeSnapshot", { withoutLeader: true }, 1000).catch(nullIfRaftKvError);
        }),
      );
      const machine = this.#random.pick(standby.machines);
      mountEmptyVolume(machine);
      machine.flags.initialClusterState = "rejoin";
      machine.flags.initialCluster = standby.machines.map(({ address }) => address);
      machine.start();
      await standby.requireEventually(`${machine.host} votes again`, () => standby.isEligibleToVote(machine));
    },
    stagedPartDamaged: async () => {
      // Skip a single-member standby, which has no second copy to repair from.
      if (this.#clusters.standby.machines.length === 1) return;
      await this.#startSnapshotReloadAndWaitUntil((machine) => this.#tryDamageFirstStagedChunk(machine));
      await this.#clusters.waitForStandbyCatchUp();
    },
    compactionMissed: async () => {
      await this.#clusters.stopOrKillAgents();
      await this.#clusters.workload.sendRandomWrites();
      await this.#clusters.workload.compact();
    },
    farBehind: () => letStandbyFallFarBehind(this.#clusters),
    followerLoops: () => killAgentAtEachSnapshotRequest(this.#clusters),
    standbyFull: () => simulateStandbyOutOfSpace(this.#clusters),
    sourceRestored: () => loseWrites(this.#clusters, restoreSiteFromBackup),
    sourceRolledBack: () => loseWrites(this.#clusters, rollBackSourceClusterDisks),
    sourceEmptied: () => loseWrites(this.#clusters, wipeSource),
  };

  async #injectFaultDuringWrites(strike: () => Promise<void> | void): Promise<void> {
    const { source, workload } = this.#clusters;
    await Promise.all([
      workload.sendRandomWrites(),
      source.sleep(this.#random.intSkewedToMin(1, 400)).then(strike),
    ]);
    await source.sleep(this.#random.pick([0, 1000, 4000]));
  }

  /**
   * Starts an agent with --reload, and waits for any standby member to satisfy `holds`. Gives up when the reload
   * finishes, or after 5 s.
   */
  async #startSnapshotReloadAndWaitUntil(holds: (machine: SimMachine) => boolean): Promise<void> {
    const { standby, checker } = this.#clusters;
    await this.#clusters.stopOrKillAgents();
    this.#clusters.startAgent(true);
    const [{ snapshotLoadCount }, endMs] = [checker, standby.clock.nowMs() + 5000];
    while (
      checker.snapshotLoadCount === snapshotLoadCount &&
      standby.clock.nowMs() < endMs &&
      !standby.machines.some(holds)
    )
      await standby.sleep(20);
  }

  #hasPartialSnapshotLoad(machine: SimMachine): boolean {
    return (this.#clusters.checker.stateMachines.get(machine)?.store.stagedStandbyChunks.count ?? 0) > 0;
  }

  /**
   * Finds the first chunk of data that an unfinished --reload has stored on this machine, and fills it with zeros.
   * Returns false if the chunk is not on disk yet.
   */
  #tryDamageFirstStagedChunk(machine: SimMachine): boolean {
    const part =
      machine.isServing &&
      this.#clusters.checker.stateMachines.get(machine)?.store.stagedStandbyChunks.read(0);
    if (!part) return false;
    for (const { name, file } of machine.drive.volume.dataFiles().toReversed()) {
      const offset = name.endsWith(".values") ? Buffer.from(file.read()).lastIndexOf(part) : -1;
      if (offset < 0) continue;
      this.#clusters.standby.traceOperatorAction(`damages a staged part in ${name} at ${machine.host}`);
      file.overwrite(offset, new Uint8Array(part.length));
      return true;
    }
    return false;
  }

  #pickSourceOrStandby(): ClusterSite {
    return this.#random.chance(0.6) ? this.#clusters.standby : this.#clusters.source;
  }

  #pickMachines({ machines }: ClusterSite): readonly SimMachine[] {
    return this.#random.shuffle(machines).slice(0, this.#random.pick([1, 1, 2, machines.length]));
  }
}
