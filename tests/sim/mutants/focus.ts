/** Settings that provoke certain situations more often than random ones; see Mutant.focus. */
import type { TargetedFault } from "../../../src/sim/faults/fault-kinds.ts";
import {
  type DiskSettings,
  type NetworkSettings,
  type SimulationSettings,
} from "../../../src/sim/settings.ts";

const OFTEN_US = 200_000;

/** Returns a network without faults. */
export function networkOf(latencyMinUs: number, latencyMaxUs: number): NetworkSettings {
  const noFaults = { loss: 0, duplication: 0, delay: 0, holdBack: 0, lateCalls: 0 };
  return { latencyMinUs, latencyMaxUs, delayMaxUs: 50_000, ...noFaults };
}

/** Returns a disk without faults. */
function diskOf(latencyMinUs: number, latencyMaxUs: number): DiskSettings {
  return { latencyMinUs, latencyMaxUs, fsyncError: 0, slow: 0, slowMaxUs: 50_000 };
}

/** Only clients that put and get, and no snapshots. Such runs are cheap. */
export const PLAIN: Partial<SimulationSettings> = {
  servers: 3,
  spares: 0,
  watchers: 0,
  leaseholders: 0,
  historians: 0,
  administrators: 0,
  rangeClients: 0,
  contenders: 0,
  tenants: 0,
  faultEveryUs: OFTEN_US,
  targeted: [],
  maxSegmentBytes: 100_000,
  snapshot: { everyEntries: 0, keepEntries: 20, maxChunkBytes: 4000 },
  store: { segmentBytes: 100_000, chunkBytes: 4096, stepKeys: 2048 },
};

/** Power losses during writes of several records and sectors. */
export const TORN_WRITES: Partial<SimulationSettings> = {
  ...PLAIN,
  servers: 1,
  clients: 12,
  thinkTimeUs: 1000,
  rangeClients: 3,
  maxValueBytes: 3000,
  faultEveryUs: 600_000,
  faults: ["powerLoss"],
  disk: diskOf(10_000, 20_000),
};

/** Messages that take longer than an election, so that terms change all the time. */
export const LONG_DELAYS: Partial<SimulationSettings> = {
  ...PLAIN,
  clients: 6,
  faults: ["transfer", "partition"],
  network: { ...networkOf(1000, 30_000), delay: 0.4, delayMaxUs: 900_000, duplication: 0.3 },
};

/** Leaders that lose contact under load, so that logs diverge. */
export const PARTITIONS: Partial<SimulationSettings> = {
  servers: 3,
  clients: 6,
  thinkTimeUs: 1000,
  faultEveryUs: OFTEN_US,
  faults: ["crashPoint", "partition", "oneWayPartition", "pause"],
};

/** Damaged files of servers whose terms and votes change. */
export const BIT_FLIPS: Partial<SimulationSettings> = {
  servers: 5,
  faultEveryUs: OFTEN_US,
  faults: ["bitFlip", "kill"],
};

/** Power losses during frequent snapshots. Small log files, so that many are deleted. */
export const SNAPSHOT_CRASHES: Partial<SimulationSettings> = {
  servers: 3,
  clients: 6,
  thinkTimeUs: 1000,
  faultEveryUs: OFTEN_US,
  faults: ["crashPoint", "powerLoss", "kill", "partition"],
  maxSegmentBytes: 300,
  disk: diskOf(50, 20_000),
  snapshot: { everyEntries: 5, keepEntries: 0, maxChunkBytes: 4000 },
};

/** SNAPSHOT_CRASHES with failing fsyncs. */
export const FAILING_FSYNCS: Partial<SimulationSettings> = {
  ...SNAPSHOT_CRASHES,
  faults: ["powerLoss"],
  disk: { latencyMinUs: 50, latencyMaxUs: 3000, fsyncError: 0.02, slow: 0, slowMaxUs: 50_000 },
};

/** Followers that often need snapshots, in many chunks. */
export const LEFT_BEHIND: Partial<SimulationSettings> = {
  servers: 5,
  clients: 6,
  thinkTimeUs: 1000,
  faultEveryUs: OFTEN_US,
  faults: ["partition", "oneWayPartition", "pause", "kill"],
  snapshot: { everyEntries: 5, keepEntries: 0, maxChunkBytes: 300 },
};

/** Disks that fill up while votes and entries are written. */
export const FULL_DISKS: Partial<SimulationSettings> = {
  servers: 3,
  clients: 6,
  thinkTimeUs: 1000,
  faultEveryUs: OFTEN_US,
  faults: ["diskFull", "kill", "powerLoss"],
  snapshot: { everyEntries: 30, keepEntries: 3, maxChunkBytes: 4000 },
};

/** Servers that are replaced while leaders change. */
export const LOST_DISKS: Partial<SimulationSettings> = {
  servers: 3,
  clients: 6,
  thinkTimeUs: 20_000,
  faultEveryUs: OFTEN_US,
  faults: ["diskLost", "partition", "kill", "crashPoint"],
};

/** Membership changes while leaders change. */
export const MEMBERS: Partial<SimulationSettings> = {
  servers: 3,
  spares: 2,
  clients: 6,
  thinkTimeUs: 1000,
  faultEveryUs: OFTEN_US,
  faults: ["membership", "partition", "kill"],
};

/** Continuous membership changes without crashes. */
export const CONTINUOUS_CHANGES: Partial<SimulationSettings> = {
  ...MEMBERS,
  faultEveryUs: 50_000,
  faults: ["membership"],
};

/** Frequent leadership transfers. */
export const TRANSFERS: Partial<SimulationSettings> = {
  servers: 3,
  clients: 6,
  thinkTimeUs: 1000,
  faultEveryUs: OFTEN_US,
  faults: ["transfer", "kill", "partition"],
};

/** Watches at servers that come and go, while clients write and compact. */
export const WATCHES: Partial<SimulationSettings> = {
  servers: 3,
  clients: 4,
  thinkTimeUs: 10_000,
  faultEveryUs: OFTEN_US,
  faults: ["kill", "partition", "pause"],
  watchers: 4,
  historians: 2,
};

/** Leases while leaders change. */
export const LEASES: Partial<SimulationSettings> = {
  servers: 3,
  clients: 1,
  thinkTimeUs: 100_000,
  faultEveryUs: 600_000,
  faults: ["kill", "partition", "pause", "transfer"],
  leaseholders: 6,
  leaseSpeed: 1,
};

/** Servers that take no checkpoint and drop no log unless they must. */
export const LASTING_FILES: Partial<SimulationSettings> = {
  servers: 5,
  faults: [],
  snapshot: { everyEntries: 0, keepEntries: 20, maxChunkBytes: 4000 },
  store: { segmentBytes: 10_000_000, chunkBytes: 4096, stepKeys: 2048 },
};

/** Returns the settings of a short run of three servers with only these targeted faults. */
export function targeting(...targeted: readonly TargetedFault[]): Partial<SimulationSettings> {
  return { servers: 3, faults: [], faultPhaseUs: 1_000_000, tenants: 0, targeted };
}

/** Returns the settings of a lifecycle or backup run with only these faults. */
export function among(
  servers: number,
  ...lifecycle: NonNullable<SimulationSettings["lifecycle"]>
): Partial<SimulationSettings> {
  return { servers, lifecycle };
}
