/** Builds the engine's dependencies for a real server: clock, network, limits from config.ini, and logging. */
import type { Config } from "../base/config/config.ts";
import { KvStateMachine } from "../engine/kv/state-machine.ts";
import { DEFAULT_STORE_TUNING } from "../engine/kv/store/tuning.ts";
import type { NodeEvent } from "../engine/node/node-event.ts";
import { MAX_CHUNKS_IN_FLIGHT, MAX_LEGACY_OR_BACKUP_CHUNK_BYTES } from "../engine/node/peer-message.ts";
import type { Logger } from "../base/observability/logger.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import type { RaftOptions } from "../engine/raft/options.ts";
import { PeerTransport, type LinkObserver } from "../net/peer-transport.ts";
import type { EngineDependencies } from "./engine.ts";
import type { MemberFiles } from "./files.ts";
import type { MemberComponents } from "./options.ts";
import { GrpcLeaderLink } from "../routing/writes/grpc-link.ts";
import type { OperatingSystem } from "./system.ts";
import { memoryShares } from "../base/process/memory-shares.ts";

/** Enough entries to make good use of an fsync on a fast disk, but few enough to read and store in one heartbeat interval. */
const MAX_ENTRIES_PER_APPEND = 1024;
/**
 * A follower cannot acknowledge an AppendEntries until the whole message has arrived. At 1 Mbit/s, a message of this
 * size takes 2 s, which is within a client's 7 s timeout.
 */
const MAX_BYTES_PER_APPEND = 256 * 1024;
const MAX_INFLIGHT_APPENDS = 8;
/** A message may hold one large entry, which a leader has read from disk for each lagging follower. So with little memory, fewer are in flight. */
const MEMORY_PER_INFLIGHT_APPEND_BYTES = 2 * 1024 * 1024;
/**
 * The most committed entries to apply at once. Responding to each entry's client takes about 50 µs, so a batch blocks
 * other work for up to 13 ms.
 */
const MAX_ENTRIES_PER_APPLY_BATCH = 256;
/** Twice what Linux keeps in flight on one connection by default, so that the link is busy while the follower writes. */
const MAX_SNAPSHOT_BYTES_IN_FLIGHT = 8 * 1024 * 1024;
const MAX_PENDING_RPCS = 1024;
const MAX_PENDING_READS = 8192;

export function createEngineDependencies(
  { options: { config, id }, log, metrics, addresses, authenticator, system }: MemberComponents,
  { storage, recovered, diskSpace, reserve, rewound, identity }: MemberFiles,
  onFailure: (error: unknown) => void,
  onEvent: (event: NodeEvent) => void,
): EngineDependencies {
  const { clock, nowEpochMs } = system;
  const logLowBandwidth = createSlowLinkLogger(
    system,
    log,
    "large writes and snapshots take long",
    "bytesPerSecond",
  );
  const links: LinkObserver = { trafficOf: metrics.peerMetrics.trafficOf, onSlowLink: logLowBandwidth };
  metrics.peerMetrics.onSlowLink = createSlowLinkLogger(system, log, "its answers come late", "roundTripMs");
  const transport = new PeerTransport(
    identity.clusterId,
    (member) => addresses.addressToDial(member),
    config.raft.electionTimeoutMaxMs,
    authenticator.privilegedDialer,
    links,
  );
  return {
    config,
    raftOptions: raftOptions(system, config, id),
    tickMs: config.raft.tickMs,
    limits: {
      ...config.limits,
      maxPendingBytes: Math.min(config.limits.maxPendingBytes, memoryShares.get().pendingWriteBytes),
      maxPendingRpcs: MAX_PENDING_RPCS,
      maxPendingReads: MAX_PENDING_READS,
    },
    corruptionCheckIntervalMs: config.corruptionCheckIntervalMs,
    snapshots: {
      ...config.snapshot,
      chunkBytes: MAX_LEGACY_OR_BACKUP_CHUNK_BYTES,
      checkpointChunkBytes: Math.floor(
        Math.min(MAX_SNAPSHOT_BYTES_IN_FLIGHT, memoryShares.get().queueBytes) / MAX_CHUNKS_IN_FLIGHT,
      ),
    },
    clock,
    nowEpochMs,
    cpuUs: system.cpuUs,
    transport: metrics.peerMetrics.instrument(transport),
    storage,
    diskSpace,
    reserve,
    recovered,
    rewound,
    machine: new KvStateMachine(undefined, { ...DEFAULT_STORE_TUNING, nowMs: () => clock.nowMs() }),
    metrics: metrics.engineMetrics,
    leaderLink: new GrpcLeaderLink(identity.clusterId, transport),
    routerId: system.newRouterId(),
    onEvent: (event) => {
      metrics.recordNodeEvent(event);
      logEvent(log, event);
      onEvent(event);
    },
    onFailure,
  };
}

/** Returns a function that maps a member id to the "host:port" to dial, or to null for an unknown id. */
/** Returns a function that logs a slow link, at most every ten minutes for each member. */
function createSlowLinkLogger(
  { clock }: OperatingSystem,
  log: Logger,
  effect: string,
  field: string,
): (to: MemberId, value: number) => void {
  const againAtMs = new Map<MemberId, number>();
  return (to, value) => {
    if (clock.nowMs() < (againAtMs.get(to) ?? -Infinity)) return;
    againAtMs.set(to, clock.nowMs() + 600_000);
    log.warn(
      `the link to a member is slow, or the member is busy: ${effect}`,
      { to, [field]: value },
      "slowLink",
    );
  };
}

function raftOptions({ randomInt }: OperatingSystem, config: Config, id: MemberId): RaftOptions {
  const { tickMs, heartbeatMs, electionTimeoutMinMs, electionTimeoutMaxMs } = config.raft;
  const { pendingWriteBytes, logWindowBytes } = memoryShares.get();
  return {
    id,
    electionTimeoutMinTicks: electionTimeoutMinMs / tickMs,
    electionTimeoutMaxTicks: electionTimeoutMaxMs / tickMs,
    electionTimeoutMs: electionTimeoutMinMs,
    heartbeatTicks: heartbeatMs / tickMs,
    maxBatchEntries: MAX_ENTRIES_PER_APPEND,
    maxBatchBytes: MAX_BYTES_PER_APPEND,
    maxInflight: Math.min(
      MAX_INFLIGHT_APPENDS,
      Math.floor(pendingWriteBytes / MEMORY_PER_INFLIGHT_APPEND_BYTES),
    ),
    pipelinesOnlyFullBatches: true,
    maxEntriesPerApplyBatch: MAX_ENTRIES_PER_APPLY_BATCH,
    windowBytes: logWindowBytes,
    randomInt,
  };
}

function logEvent(log: Logger, event: NodeEvent): void {
  const { kind, ...fields } = event;
  switch (kind) {
    case "repaired":
      // `RepairTracker.record` has already logged this event.
      return;
    case "statesDiffer":
      return log.error(
        "alarm CORRUPT: the data of the members differs. Replace those that differ from the majority. Without a majority, writes are refused: start all members, or restore a backup",
        fields,
      );
    case "otherHistory":
      return log.error(
        'a member has another history: disks were rolled back, and writes may be lost. Keep all files, and see "Disks that were rolled back" in the manual',
        fields,
      );
    case "diskFull":
    case "diskStalled":
      return log.error(kind, fields, null);
    case "refused":
    case "followerLostEntries":
      return log.error(kind, fields);
    case "valueMissing":
      return log.error("a damaged value is not repaired", fields, "damage");
    case "clockDiffers":
      return log.warn(
        "this member's clock differs from those of the others: check the time on all machines",
        fields,
      );
    case "diskShort":
      return log.error(
        'the disk is full except for its reserve: delete keys and run "raftkv compact", or free disk space',
        fields,
        null,
      );
    case "diskHasRoom":
      return log.info("the disk has room for new data again", fields);
    case "givingWay":
      return log.warn(
        `this leader cannot serve, and gives way: check ${event.why === "diskBlocksFollower" ? "its disk and its limit on open files" : "its peer port and its network"}`,
        fields,
        null,
      );
    case "slowClientsDropped":
      return log.warn(
        "space is short: clients that read slowly have lost compacted revisions",
        fields,
        "limitReached",
      );
    case "holdDropped":
      return log.warn(
        "old log files are deleted although they are still needed, because they exceed their budget",
        fields,
        "limitReached",
      );
    case "heldFileDamaged":
      return log.warn(
        "an old log file is damaged: a follower gets a snapshot instead, and an agent asks another member",
        fields,
        "damage",
      );
    case "fileDamaged":
      return log.warn("a file is damaged, and will be written anew from memory", fields, "damage");
    case "snapshotFailed":
    case "snapshotRefused":
    case "snapshotUnreadable":
      return log.warn(kind, fields);
    case "outranked":
    case "becamePreCandidate":
    case "compacted":
    case "snapshotSending":
      return log.debug(kind, fields);
    default:
      return log.info(kind, fields);
  }
}
