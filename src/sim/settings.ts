/**
 * Draws the settings of one simulated run. Every seed draws its own sizes, speeds and faults, and disables most faults: some
 * bugs never show while another fault is active ("swarm testing", Groce et al., 2012).
 */
import type { AutoCompactionRetention } from "../base/config/retention.ts";
import { Random } from "../base/random.ts";
import type { InferShape } from "../base/shapes/lazy-shape.ts";
import {
  FIRST_CLUSTER_VERSION,
  MIN_SERVING_CLUSTER_VERSION,
  MAX_SUPPORTED_CLUSTER_VERSION,
} from "../engine/kv/cluster-version.ts";
import {
  ACCESS_MEETINGS,
  FAULT_KINDS,
  BACKUP_FAULTS,
  LIFECYCLE_FAULTS,
  NETWORK_FAULTS,
  type NetworkFault,
  OUTAGES,
  PARTITION_FAULTS,
  RESIZING_FAULTS,
  ROUND_OUTCOMES,
  PLACEMENT_FAULTS,
  SITE_FAULTS,
  type SiteFault,
  STANDBY_FAULTS,
  type LifecycleEventKind,
  RANDOM_FAULTS,
  type FaultKind,
  type RandomFault,
} from "./faults/fault-kinds.ts";
import type { settingsSchema } from "./settings-schema.ts";

export type SimulationSettings = Readonly<InferShape<typeof settingsSchema>>;
export type NetworkSettings = Readonly<SimulationSettings["network"]>;
export type DiskSettings = Readonly<SimulationSettings["disk"]>;

/** A retry window larger than the number of calls in any run, so that servers never evict a call's result. */
export const NEVER_EVICTING_RETRY_WINDOW_SIZE = 65_536;

const LATEST_VERSION = { firstVersion: MAX_SUPPORTED_CLUSTER_VERSION, upgradeAtUs: 0 };

/** Most runs begin at the latest cluster version. The others are a rolling upgrade, or the start of an old cluster (rule V5). */
const VERSION_CHOICES = [
  LATEST_VERSION,
  LATEST_VERSION,
  LATEST_VERSION,
  { firstVersion: FIRST_CLUSTER_VERSION, upgradeAtUs: 0 },
  { firstVersion: MIN_SERVING_CLUSTER_VERSION, upgradeAtUs: 5_000_000 },
  LATEST_VERSION,
] as const;

/** The smallest cluster in which a server can be replaced, because the others form a majority without it. */
export const MIN_CLUSTER_SIZE_TO_REPLACE_SERVER = 3;

const RETENTION_CHOICES: readonly [AutoCompactionRetention, AutoCompactionRetention] = [
  { mode: "periodic", ms: 1000 },
  { mode: "revision", revisions: 10 },
];

/** Derives a run's random settings from its seed. */
export function settingsFromSeed(seed: number): SimulationSettings {
  if (seed % 16 === 10) return { ...lifecycleSettingsFromSeed(seed), lifecycle: BACKUP_FAULTS, servers: 3 };
  if (seed % 32 === 22) return { ...lifecycleSettingsFromSeed(seed), lifecycle: STANDBY_FAULTS, servers: 3 };
  if (seed % 16 === 14) return { ...lifecycleSettingsFromSeed(seed), lifecycle: NETWORK_FAULTS };
  if (seed % 32 === 18) return { ...lifecycleSettingsFromSeed(seed), lifecycle: RESIZING_FAULTS, servers: 5 };
  if (seed % 32 === 15) return { ...lifecycleSettingsFromSeed(seed), lifecycle: SITE_FAULTS };
  if (seed % 32 === 11) return { ...lifecycleSettingsFromSeed(seed), lifecycle: PLACEMENT_FAULTS };
  return seed % 4 === 0 ? lifecycleSettingsFromSeed(seed) : engineSettingsFromSeed(seed);
}

/** Returns the enabled DNS, address and connection faults. If any is enabled, the run uses host names in its peer URLs. */
export function enabledNetworkFaults({ lifecycle }: SimulationSettings): readonly NetworkFault[] {
  return NETWORK_FAULTS.filter((kind) => lifecycle?.includes(kind));
}

export function enabledSiteFaults({ lifecycle }: SimulationSettings): readonly SiteFault[] {
  return SITE_FAULTS.filter((kind) => lifecycle?.includes(kind));
}

export function isPlacementRun({ lifecycle }: SimulationSettings): boolean {
  return PLACEMENT_FAULTS.some((kind) => lifecycle?.includes(kind));
}

export function isResizingRun({ lifecycle }: SimulationSettings): boolean {
  return RESIZING_FAULTS.some((kind) => lifecycle?.includes(kind));
}

export function lifecycleSettingsFromSeed(seed: number): SimulationSettings {
  const drawn = engineSettingsFromSeed(seed);
  const random = new Random(seed, 3);
  return {
    ...drawn,
    lifecycle: LIFECYCLE_FAULTS,
    faultPhaseUs: random.int(6, 16) * 1_000_000,
    snapshot: { ...drawn.snapshot, everyEntries: random.pick([0, 20, 20, 50]) },
    servers: random.pick([3, 3, 3, 3, 5]),
    disk: { ...drawn.disk, latencyMaxUs: random.pick([500, 3000]) },
    store: { ...drawn.store, segmentBytes: random.pick([4000, 20_000, 100_000]) },
  };
}

export function engineSettingsFromSeed(seed: number): SimulationSettings {
  const random = new Random(seed, 1);
  const servers = random.pick([1, 2, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 6, 7]);
  const faults = random.subset(RANDOM_FAULTS, random.pick([0, 0.25, 0.5, 0.8]));
  const maybe = (probability: number): number => (random.chance(0.5) ? probability : 0);
  return {
    lifecycle: null,
    servers,
    spares: random.pick([0, 0, 1, 2]),
    clients: random.int(1, 6),
    keys: random.int(1, 6),
    thinkTimeUs: random.pick([1000, 20_000, 100_000]),
    faultPhaseUs: random.int(5, 13) * 1_000_000,
    network: {
      latencyMinUs: random.int(100, 1000),
      latencyMaxUs: random.int(2000, 30_000),
      loss: maybe(random.pick([0.01, 0.05, 0.15, 0.3])),
      duplication: maybe(random.pick([0.01, 0.1])),
      delay: maybe(random.pick([0.01, 0.1, 0.3])),
      delayMaxUs: random.pick([50_000, 400_000]),
      holdBack: maybe(random.pick([0.2, 0.8])),
      lateCalls: maybe(random.pick([0.2, 0.8])),
    },
    disk: {
      latencyMinUs: 50,
      latencyMaxUs: random.pick([500, 3000, 20_000]),
      fsyncError: maybe(random.pick([0.0005, 0.005])),
      slow: maybe(random.pick([0.01, 0.1])),
      slowMaxUs: random.pick([50_000, 500_000]),
    },
    faultEveryUs: random.pick([200_000, 600_000, 1_500_000]),
    faults,
    targeted: null,
    clockDrift: maybe(0.1),
    maxBatchEntries: random.pick([1, 3, 100]),
    maxInflight: random.pick([1, 2, 8]),
    maxSegmentBytes: random.pick([100, 300, 1200, 100_000]),
    snapshot: {
      everyEntries: random.pick([0, 5, 10, 30, 100]),
      keepEntries: random.pick([0, 0, 3, 20]),
      maxChunkBytes: random.pick([300, 1000, 4000]),
    },
    frontends: random.pick([1, 1, 2, 3]),
    frontendRestart: random.pick([0, 0.01, 0.05]),
    retryWindow: random.pick([2, 8, NEVER_EVICTING_RETRY_WINDOW_SIZE, NEVER_EVICTING_RETRY_WINDOW_SIZE]),
    batchShare: random.pick([0, 0.1, 0.4]),
    faultsAtOnce: random.pick([1, 4]),
    swapShare: random.pick([0, 0.3]),
    deleteShare: random.pick([0, 0.1]),
    history: { revisions: random.pick([1, 30, 200]), bytes: random.pick([1000, 1_000_000]) },
    watchers: random.pick([0, 0, 1, 3]),
    leaseholders: random.pick([0, 0, 1, 2]),
    historians: random.pick([0, 0, 1]),
    administrators: random.pick([0, 0, 0, 1]),
    touchShare: random.pick([0, 0.2]),
    ...random.pick(VERSION_CHOICES),
    store: {
      segmentBytes: random.pick([300, 1000, 4000, 100_000]),
      chunkBytes: random.pick([64, 256, 4096]),
      stepKeys: random.pick([1, 3, 2048]),
    },
    rangeClients: random.pick([0, 1, 1, 2]),
    maxValueBytes: random.pick([10, 100, 100, 100, 3000]),
    leafKeys: random.pick([2, 3, 6, 128]),
    stepUs: random.pick([0, 1000]),
    leaseSpeed: random.pick([1, 20]),
    contenders: random.pick([0, 0, 0, 0, 3]),
    retention: random.chance(0.2) ? random.pick(RETENTION_CHOICES) : null,
    hasSmallThresholds: random.chance(0.6),
    tenants: random.pick([0, 0, 0, 2, 3]),
    windowBytes: random.pick([0, 0, 2000, 30_000, 4_000_000]),
    heldBytes: random.pick([0, 3000, 1_000_000]),
    tinyBudgetBytes: random.pick([null, null, null, null, 400_000, 1_000_000, null, null]),
    programsUseTtls: random.chance(0.2),
  };
}

/**
 * Returns the faults and rare events that these settings make possible. This feeds a coverage check, which fails if
 * many seeds enable a fault but none triggers it.
 */
export function enabledFaults(settings: SimulationSettings): readonly FaultKind[] {
  if (settings.lifecycle !== null) {
    if (enabledSiteFaults(settings).length > 0 || isPlacementRun(settings))
      return [...settings.lifecycle, "recovered"];
    const meetings = settings.lifecycle.includes("plainText") ? ACCESS_MEETINGS : [];
    return [...settings.lifecycle, ...meetings, ...OUTAGES, ...ROUND_OUTCOMES];
  }
  const { network, disk, faults, clockDrift, servers, snapshot } = settings;
  const membership = faults.includes("membership");
  const transfer = faults.includes("transfer");
  const many = servers > 1;
  const others: Readonly<Record<Exclude<FaultKind, RandomFault | LifecycleEventKind>, boolean>> = {
    messageLost: network.loss > 0 && many,
    messageDuplicated: network.duplication > 0 && many,
    messageDelayed: network.delay > 0 && many,
    messageLate: network.holdBack > 0 && many && faults.some((kind) => PARTITION_FAULTS.includes(kind)),
    fsyncError: disk.fsyncError > 0,
    slowDisk: disk.slow > 0,
    clockDrift: clockDrift > 0,
    serverReplaced:
      (membership || faults.includes("diskLost")) && servers >= MIN_CLUSTER_SIZE_TO_REPLACE_SERVER,
    snapshotTaken: snapshot.everyEntries > 0,
    snapshotInstalled: snapshot.everyEntries > 0 && many,
    appliedInSteps: settings.rangeClients > 0 && settings.store.stepKeys < 10,
    segmentDeleted: true,
    checkpointRepeated: true,
    segmentReused: snapshot.everyEntries > 0 && many,
    oldEntriesSent: snapshot.everyEntries > 0 && many,
    damageFound: faults.includes("segmentDamage") && servers >= MIN_CLUSTER_SIZE_TO_REPLACE_SERVER,
    memberAdded: membership,
    memberPromoted: membership,
    memberRemoved: membership && many,
    leaderRemoved: membership && many,
    readdedOldFiles: membership && many,
    readdedNewFiles: membership && many,
    removedWhileDown: membership && many,
    replacedRemoved: membership && servers >= MIN_CLUSTER_SIZE_TO_REPLACE_SERVER,
    changeNextLeader: membership && many,
    transferDone: transfer && many,
    transferFailed: transfer && many,
    transferOnStop: many,
    refusedByQuota: true,
    refusedByRate: true,
    killedInFragments: servers >= MIN_CLUSTER_SIZE_TO_REPLACE_SERVER,
    resentPut: true,
    resentDelete: true,
    resentTxn: true,
    resentNoAnswer: true,
    resentToNewLeader: many,
    resentAfterLoad: true,
  };
  const enabled: Readonly<Partial<Record<FaultKind, boolean>>> = others;
  const random: ReadonlySet<FaultKind> = new Set(faults);
  return FAULT_KINDS.filter((kind) => enabled[kind] ?? random.has(kind));
}
