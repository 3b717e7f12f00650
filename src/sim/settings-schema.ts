/** The settings of one simulated run, and their valid values. Times are in microseconds. A probability of 0 disables a fault. */
import { lazyZodSchema } from "../base/shapes/lazy-shape.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../engine/kv/cluster-version.ts";
import {
  BACKUP_FAULTS,
  LIFECYCLE_FAULTS,
  RANDOM_FAULTS,
  NETWORK_FAULTS,
  PLACEMENT_FAULTS,
  SITE_FAULTS,
  RESIZING_FAULTS,
  STANDBY_FAULTS,
  TARGETED_FAULTS,
} from "./faults/fault-kinds.ts";

/** The upper limit of every duration setting: an hour of simulated time. */
const MAX_DURATION_US = 3_600_000_000;

export const settingsSchema = lazyZodSchema((z) => {
  const positive = (max: number) => z.int().min(1).max(max);
  const microseconds = z.int().min(1).max(MAX_DURATION_US);
  const probability = z.number().min(0).max(1);

  const latency = { latencyMinUs: microseconds, latencyMaxUs: microseconds };

  return z.strictObject({
    /**
     * The faults of a lifecycle run, or null for a run that simulates only the engine. A lifecycle run simulates whole
     * server processes, and ignores all other settings except sizes and latencies.
     */
    lifecycle: z
      .array(
        z.enum([
          ...LIFECYCLE_FAULTS,
          ...BACKUP_FAULTS,
          ...STANDBY_FAULTS,
          ...NETWORK_FAULTS,
          ...SITE_FAULTS,
          ...PLACEMENT_FAULTS,
          ...RESIZING_FAULTS,
        ]),
      )
      .readonly()
      .nullable(),
    /** The number of members with which the cluster is bootstrapped. */
    servers: positive(15),
    /** The number of extra servers that operators may add to the cluster. */
    spares: z.int().min(0).max(15),
    clients: z.int().min(0).max(100),
    keys: positive(1000),
    /** The mean time between two operations of one client. */
    thinkTimeUs: microseconds,
    /** The share of the writes that are batches of a few keys. */
    batchShare: probability,
    /** How long random faults happen before everything is healed. */
    faultPhaseUs: microseconds,
    network: z.strictObject({
      ...latency,
      /** The probability that a message between servers is lost. It also makes the connections of clients and frontends break. */
      loss: probability,
      /** The probability that a message between servers arrives twice. */
      duplication: probability,
      /** The probability that a message gets an extra delay of at most `delayMaxUs`, so that later messages overtake it. */
      delay: probability,
      delayMaxUs: microseconds,
      /** The fraction of the messages on a cut link that are delivered after it heals. The others are lost. */
      holdBack: probability,
      /**
       * How often calls arrive after their retries. With 1, about one packet in 300 stalls its connection to a member for
       * seconds, and a member counts one in four of its requests to the leader as lost, although they arrive.
       */
      lateCalls: probability,
    }),
    disk: z.strictObject({
      ...latency,
      /** The probability that an fsync fails. */
      fsyncError: probability,
      /** The probability that an operation takes up to `slowMaxUs` longer. */
      slow: probability,
      slowMaxUs: microseconds,
    }),
    /** The mean time between two groups of random faults. */
    faultEveryUs: microseconds,
    /** The number of random faults that start together, as one group. Many bugs need two or three faults at once. */
    faultsAtOnce: positive(100),
    faults: z.array(z.enum(RANDOM_FAULTS)).readonly(),
    /** The faults to inject one at a time, in this order, after the random faults have healed. If null, the seed chooses them. */
    targeted: z.array(z.enum(TARGETED_FAULTS)).readonly().nullable(),
    /** The largest fraction by which a server's clock runs too fast or too slow. */
    clockDrift: z.number().min(0).max(0.5),
    maxBatchEntries: positive(10_000),
    maxInflight: positive(1000),
    /** The size limit of one log file. */
    maxSegmentBytes: positive(1_000_000_000),
    snapshot: z.strictObject({
      /** How many entries are applied between two snapshots; 0: no snapshots. */
      everyEntries: z.int().min(0).max(1_000_000),
      /** How many entries stay in the log although a snapshot contains them. */
      keepEntries: z.int().min(0).max(1_000_000),
      /** The chunk size for sending a snapshot to a follower. */
      maxChunkBytes: positive(1_000_000),
    }),
    /** The limits on the revision history that servers keep before they compact it. */
    history: z.strictObject({ revisions: positive(1_000_000), bytes: positive(1_000_000_000) }),
    /** The auto-compaction policy. A non-null policy overrides the setting `history`. */
    retention: z
      .discriminatedUnion("mode", [
        z.strictObject({ mode: z.literal("periodic"), ms: positive(5000) }),
        z.strictObject({ mode: z.literal("revision"), revisions: positive(1_000_000) }),
      ])
      .nullable(),
    store: z.strictObject({
      segmentBytes: positive(1_000_000_000),
      chunkBytes: positive(1_000_000),
      stepKeys: positive(1_000_000),
    }),
    /** The number of keys at which a leaf node of the key index is split. */
    leafKeys: z.int().min(2).max(128),
    /** Whether size thresholds are lowered, so that small data exercises the code paths for large data. */
    hasSmallThresholds: z.boolean(),
    /** How many bytes of applied log entries a leader keeps in memory for lagging followers. Older entries are read from disk. */
    windowBytes: z.int().min(0).default(4_000_000),
    /**
     * A leader may keep log files for lagging followers even after a snapshot has made the files obsolete. This is the
     * budget for those files. It applies only to runs that simulate just the engine.
     */
    heldBytes: z.int().min(0).default(1_000_000),
    /** The memory budget of each process, if it is so small that calls wait for it. */
    tinyBudgetBytes: z.int().min(100_000).nullable().default(null),
    /** The longest virtual time that a server spends on one step of applying a large write. */
    stepUs: z.int().min(0).max(100_000),
    maxValueBytes: z.int().min(0).max(100_000),
    /**
     * The factor by which the lease clock is sped up. The leader periodically saves the remaining TTLs of long leases in
     * the Raft log. At normal speed, a run would end before the first TTL is saved.
     */
    leaseSpeed: positive(20),
    /**
     * The probability that a write through etcd's API is a compare-and-swap. Each of the remaining writes is a delete
     * with the probability `deleteShare`.
     */
    swapShare: probability,
    deleteShare: probability,
    /**
     * The probability that a write through etcd's API is a Put with `ignore_value`, given that it is neither a
     * compare-and-swap nor a delete.
     */
    touchShare: probability,
    /** The number of clients that watch keys. */
    watchers: z.int().min(0).max(100),
    /** The number of clients that grant, renew and revoke leases. */
    leaseholders: z.int().min(0).max(100),
    /** The number of clients that read old revisions and compact. */
    historians: z.int().min(0).max(100),
    /** The number of clients that change users and roles. */
    administrators: z.int().min(0).max(100),
    /** The number of clients that send random operations on key ranges, with values of up to about `maxValueBytes`. */
    rangeClients: z.int().min(0).max(100),
    /** Whether the programs that use the TypeScript client also write keys with a TTL, through a view. */
    programsUseTtls: z.boolean(),
    /**
     * The number of clients that log in as non-root users. If there are any, a root client enables authentication and
     * keeps changing those users' permissions and limits.
     */
    tenants: z.int().min(0).max(100),
    /** The number of clients that use the Lock and Election services. */
    contenders: z.int().min(0).max(100),
    /** The number of frontends. The clients share them. */
    frontends: positive(100),
    /** The probability that a frontend is restarted before a call. */
    frontendRestart: probability,
    /** The cluster version before the first entry of the log. */
    firstVersion: positive(MAX_SUPPORTED_CLUSTER_VERSION),
    /** The time by which all servers support the latest cluster version. Until then, some act as the previous release. */
    upgradeAtUs: z.int().min(0),
    /**
     * How many recent writes the servers remember in order to recognise retries. They remember this many writes with a
     * client's own request id, and separately this many writes with a frontend's retry ids.
     */
    retryWindow: positive(65_536),
  });
});
