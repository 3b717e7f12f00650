/**
 * The settings of one simulated run. Every seed draws its own sizes, speeds and faults, and disables most faults: some
 * bugs never show while another fault is active ("swarm testing", Groce et al., 2012).
 */
import type { AutoCompactionRetention } from "../base/config/retention.ts";
import { Random } from "../base/random.ts";
import {
  FIRST_CLUSTER_VERSION,
  MIN_SERVING_CLUSTER_VERSION,
  MAX_SUPPORTED_CLUSTER_VERSION,
} from "../engine/kv/cluster-version.ts";
import type { StoreTuning } from "../engine/kv/store/tuning.ts";
import type { HistoryLimits } from "../engine/node/node-parts.ts";
import {
  FAULT_KINDS,
  BACKUP_FAULTS,
  LIFECYCLE_FAULTS,
  NETWORK_FAULTS,
  type NetworkFault,
  OUTAGES,
  PARTITION_FAULTS,
  RESIZING_FAULTS,
  ROUND_OUTCOMES,
  STANDBY_FAULTS,
  type LifecycleFault,
  type LifecycleEventKind,
  RANDOM_FAULTS,
  type FaultKind,
  type RandomFault,
  type TargetedFault,
} from "./faults/fault-kinds.ts";

/** Times are in microseconds. Probabilities are from 0 to 1; 0 disables a fault. */
export interface SimulationSettings {
  /**
   * The faults of a lifecycle run, or null for a run that simulates only the engine. A lifecycle run simulates whole
   * server processes, and ignores all other settings except sizes and latencies.
   */
  readonly lifecycle: readonly LifecycleFault[] | null;
  /** The number of members with which the cluster is bootstrapped. */
  readonly servers: number;
  /** The number of extra servers that operators may add to the cluster. */
  readonly spares: number;
  readonly clients: number;
  readonly keys: number;
  /** The mean time between two operations of one client. */
  readonly thinkTimeUs: number;
  /** The share of the writes that are batches of a few keys. */
  readonly batchShare: number;
  /**
   * The probability that a write through etcd's API is a compare-and-swap. Each of the remaining writes is a delete
   * with the probability `deleteShare`.
   */
  readonly swapShare: number;
  readonly deleteShare: number;
  /**
   * The probability that a write through etcd's API is a Put with `ignore_value`, given that it is neither a
   * compare-and-swap nor a delete.
   */
  readonly touchShare: number;
  /** How long random faults happen before everything is healed. */
  readonly faultPhaseUs: number;
  readonly network: NetworkSettings;
  readonly disk: DiskSettings;
  /** The mean time between two groups of random faults. */
  readonly faultEveryUs: number;
  /** The number of random faults that start together, as one group. Many bugs need two or three faults at once. */
  readonly faultsAtOnce: number;
  readonly faults: readonly RandomFault[];
  /** The faults to inject one at a time, in this order, after the random faults have healed. If null, the seed chooses them. */
  readonly targeted: readonly TargetedFault[] | null;
  /** The largest fraction by which a server's clock runs too fast or too slow. */
  readonly clockDrift: number;
  readonly maxBatchEntries: number;
  readonly maxInflight: number;
  /** The size limit of one log file. */
  readonly maxSegmentBytes: number;
  /** How many bytes of applied log entries a leader keeps in memory for lagging followers. Older entries are read from disk. */
  readonly windowBytes: number;
  /** The memory budget of each process, if it is so small that calls wait for it. */
  readonly tinyBudgetBytes: number | null;
  /**
   * A leader may keep log files for lagging followers even after a snapshot has made the files obsolete. This is the
   * budget for those files. It applies only to runs that simulate just the engine.
   */
  readonly heldBytes: number;
  readonly snapshot: SnapshotSettings;
  readonly store: StoreTuning;
  /** The number of keys at which a leaf node of the key index is split. */
  readonly leafKeys: number;
  /** Whether size thresholds are lowered, so that small data exercises the code paths for large data. */
  readonly hasSmallThresholds: boolean;
  /** The longest virtual time that a server spends on one step of applying a large write. */
  readonly stepUs: number;
  /** The limits on the revision history that servers keep before they compact it. */
  readonly history: HistoryLimits;
  /** The auto-compaction policy. A non-null policy overrides the setting `history`. */
  readonly retention: AutoCompactionRetention | null;
  /** The number of clients that watch keys. */
  readonly watchers: number;
  /** The number of clients that grant, renew and revoke leases. */
  readonly leaseholders: number;
  /** The number of clients that read old revisions and compact. */
  readonly historians: number;
  /** The number of clients that change users and roles. */
  readonly administrators: number;
  /**
   * The number of clients that log in as non-root users. If there are any, a root client enables authentication and
   * keeps changing those users' permissions and limits.
   */
  readonly tenants: number;
  /** The number of clients that use the Lock and Election services. */
  readonly contenders: number;
  /** The number of clients that send random operations on key ranges, with values of up to about `maxValueBytes`. */
  readonly rangeClients: number;
  readonly maxValueBytes: number;
  /**
   * The factor by which the lease clock is sped up. The leader periodically saves the remaining TTLs of long leases in
   * the Raft log. At normal speed, a run would end before the first TTL is saved.
   */
  readonly leaseSpeed: number;
  /** The number of frontends. The clients share them. */
  readonly frontends: number;
  /** The probability that a frontend is restarted before a call. */
  readonly frontendRestart: number;
  /**
   * How many recent writes the servers remember in order to recognise retries. They remember this many writes with a
   * client's own request id, and separately this many writes with a frontend's retry ids.
   */
  readonly retryWindow: number;
  /** The cluster version before the first entry of the log. */
  readonly firstVersion: number;
  /** The time by which all servers support the latest cluster version. Until then, some act as the previous release. */
  readonly upgradeAtUs: number;
}

export interface NetworkSettings {
  readonly latencyMinUs: number;
  readonly latencyMaxUs: number;
  /** The probability that a message between servers is lost. It also makes the connections of clients and frontends break. */
  readonly loss: number;
  /** The probability that a message between servers arrives twice. */
  readonly duplication: number;
  /** The probability that a message gets an extra delay of at most `delayMaxUs`, so that later messages overtake it. */
  readonly delay: number;
  readonly delayMaxUs: number;
  /** The fraction of the messages on a cut link that are delivered after it heals. The others are lost. */
  readonly holdBack: number;
  /**
   * How often calls arrive after their retries. With 1, about one packet in 300 stalls its connection to a member for
   * seconds, and a member counts one in four of its requests to the leader as lost, although they arrive.
   */
  readonly lateCalls: number;
}

export interface DiskSettings {
  readonly latencyMinUs: number;
  readonly latencyMaxUs: number;
  /** The probability that an fsync fails. */
  readonly fsyncError: number;
  /** The probability that an operation takes up to `slowMaxUs` longer. */
  readonly slow: number;
  readonly slowMaxUs: number;
}

interface SnapshotSettings {
  /** How many entries are applied between two snapshots; 0: no snapshots. */
  readonly everyEntries: number;
  /** How many entries stay in the log although a snapshot contains them. */
  readonly keepEntries: number;
  /** The chunk size for sending a snapshot to a follower. */
  readonly maxChunkBytes: number;
}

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
  return seed % 4 === 0 ? lifecycleSettingsFromSeed(seed) : engineSettingsFromSeed(seed);
}

/** Returns the enabled DNS, address and connection faults. If any is enabled, the run uses host names in its peer URLs. */
export function enabledNetworkFaults({ lifecycle }: SimulationSettings): readonly NetworkFault[] {
  return NETWORK_FAULTS.filter((kind) => lifecycle?.includes(kind));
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
  };
}

/**
 * Returns the faults and rare events that these settings make possible. This feeds a coverage check, which fails if
 * many seeds enable a fault but none triggers it.
 */
export function enabledFaults(settings: SimulationSettings): readonly FaultKind[] {
  if (settings.lifecycle !== null) return [...settings.lifecycle, ...OUTAGES, ...ROUND_OUTCOMES];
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
  };
  const enabled: Readonly<Partial<Record<FaultKind, boolean>>> = others;
  const random: ReadonlySet<FaultKind> = new Set(faults);
  return FAULT_KINDS.filter((kind) => enabled[kind] ?? random.has(kind));
}
