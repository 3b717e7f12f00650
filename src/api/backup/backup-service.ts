/**
 * The Backup service of a member. The agent of a continuous backup calls it to read snapshots and log entries, and to
 * report progress. Commands call it to save a snapshot.
 */
import { NO_PERMISSIONS_REQUIRED } from "../../auth/rights.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import { RaftKvError } from "../../base/errors.ts";
import { requireUnsignedInteger, invalidArgumentError } from "../../base/received.ts";
import { raceTimer, type Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import type { SlotSize } from "../../net/grpc/gate.ts";
import type {
  BackupTarget,
  BaseReply,
  LogReply,
  ReadLogArgs,
  ReportArchivedArgs,
  SnapshotReply,
} from "../../net/wire/wire.ts";
import { entriesToWire } from "../../net/wire/codec.ts";
import { snapshotInfoToWire } from "../../net/wire/snapshot-codec.ts";
import type { Members } from "../members.ts";
import {
  readSnapshotChunk,
  streamSnapshotChunks,
  takeSnapshotForCaller,
  type SnapshotContext,
} from "../native/snapshot-service.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import {
  NEVER_MATCHING_LINEAGE_CHECKSUM,
  checksumOfSampleAtOrBefore,
} from "../../engine/kv/state/lineage.ts";
import {
  ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS,
  MAX_ARCHIVES,
} from "../../engine/node/feed/archive-progress.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";

/**
 * How long ReadLog waits for this member to catch up with the leader, unless the members are far apart. After this timeout the reply is marked as stale,
 * so that the backup agent can ask another member.
 */
const CATCH_UP_WITH_LEADER_TIMEOUT_MS = 150;
const MAX_LONG_POLL_MS = 10_000;
const MAX_AGENT_ID_LENGTH = 64;
const MAX_REPORT_TEXT_LENGTH = 4096;
/** A batch of the log is held as entries, in their wire format, and as bytes. */
const LOG_BATCH_SLOT: SlotSize = { keptBytes: 3 * 1024 * 1024, chunkBytes: 1024 * 1024 };

export interface BackupContext extends SnapshotContext {
  readonly identity: Pick<ServerIdentity, "clusterId" | "serverId">;
  readonly members: Pick<Members, "list">;
  readonly clock: Clock;
  /** Returns whether the backup agent is authorised only on peer ports, and so needs the other members' peer URLs. */
  readonly callerNeedsPeerUrls?: (call: CallContext) => boolean;
  /** Forwards the backup agent's progress report to the other members. */
  readonly broadcastBackupProgress: (report: ReportArchivedArgs, call: CallContext) => Promise<unknown>;
}

export function backupService(context: BackupContext): Handlers<"Backup"> {
  const { node, identity, snapshots, authorizer, broadcastBackupProgress } = context;
  const checkTarget = ({ clusterId, to = identity.serverId }: BackupTarget): void => {
    if (clusterId === identity.clusterId && to === identity.serverId) return;
    const what = `this is server ${identity.serverId} of cluster ${identity.clusterId}`;
    throw new RaftKvError("failedPrecondition", `${what}, and the call is for another one`);
  };
  const takeBase = async (args: BackupTarget, call: CallContext): Promise<BaseReply> => {
    checkTarget(args);
    const reply = await takeBaseSnapshot(context);
    authorizer.check(call, NO_PERMISSIONS_REQUIRED);
    context.audit.recordDownload("a base for a continuous backup", authorizer.authorOf(call));
    return reply;
  };
  let isAdding = false;
  const expectArchive = (
    archive: string,
    isExpected: boolean,
    author?: string,
  ): ReturnType<Node["execute"]> => {
    const change = { kind: "archive", name: Buffer.from(archive).toString("latin1"), isExpected } as const;
    return node.execute({ kind: "clusterInfo", change, author, request: null, routed: null });
  };
  return {
    ReadLog: async (args, call) => {
      const reply = await readLog(context, args, call);
      // A permission change may have been applied during the read, so check again that the caller may call this method.
      // NO_PERMISSIONS_REQUIRED only skips the checks on keys.
      authorizer.check(call, NO_PERMISSIONS_REQUIRED);
      return { ...reply, clientUrls: otherMemberUrls(context, call) };
    },

    async *StreamSnapshot(args, call) {
      const snapshot = await takeSnapshotForCaller(context, args, call);
      yield { snapshot, serverId: identity.serverId };
      if (snapshot.error === undefined) yield* streamSnapshotChunks(context, snapshot as SnapshotReply, call);
    },

    async *StreamBase(args, call) {
      const base = await takeBase(args, call);
      yield { base };
      yield* streamSnapshotChunks(context, base, call);
    },

    TakeBase: takeBase,

    ReadBase: async (args) => {
      checkTarget(args);
      return readSnapshotChunk(snapshots, args);
    },

    ReadHash: async (args) => {
      checkTarget(args);
      return { ...(await node.logFeed.hashCurrentState()), waypoints: node.logFeed.lineageSamples };
    },

    ReadLineage: async () => {
      if ((await node.awaitLinearizableRead()).kind !== "ready")
        throw new RaftKvError("unavailable", "the cluster has no leader");
      return {
        clusterId: identity.clusterId,
        appliedIndex: node.appliedIndex,
        waypoints: node.logFeed.lineageSamples,
      };
    },

    ForgetArchive: async (args, call) => {
      checkTarget(args);
      if (node.logFeed.archiveProgress.statuses().some(({ lostHistory }) => lostHistory === args.archive)) {
        await expectArchive(
          ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS + args.archive,
          true,
          authorizer.authorOf(call),
        );
        if (node.logFeed.archiveProgress.isRegistered(ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS + args.archive))
          return {};
        throw new RaftKvError("unavailable", "the loss may not be accepted yet: try again");
      }
      await expectArchive(args.archive.slice(0, MAX_REPORT_TEXT_LENGTH), false, authorizer.authorOf(call));
      if (node.logFeed.archiveProgress.isRegistered(args.archive))
        throw new RaftKvError(
          "unavailable",
          "the archive may not be forgotten yet: stop its agent, and try again",
        );
      return {};
    },

    ReportArchived: async (args, call) => {
      checkTarget(args);
      if (args.agentId.length > MAX_AGENT_ID_LENGTH)
        throw invalidArgumentError(`agentId has more than ${MAX_AGENT_ID_LENGTH} characters`);
      const { archive = "", fault = "", lostHistory = "" } = args;
      if (archive === "") throw invalidArgumentError("the report names no archive: upgrade the agent");
      if (archive.length > MAX_REPORT_TEXT_LENGTH)
        throw invalidArgumentError(
          `the name of the archive has more than ${MAX_REPORT_TEXT_LENGTH} characters`,
        );
      if (archive.startsWith(ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS))
        throw invalidArgumentError(
          `the name of an archive cannot begin with ${ARCHIVE_NAME_PREFIX_FOR_ACCEPTED_LOSS}`,
        );
      const isTaken = node.logFeed.archiveProgress.tryRecordAgentReport({
        ...args,
        fault: fault.slice(0, MAX_REPORT_TEXT_LENGTH),
        lostHistory: lostHistory.slice(0, MAX_REPORT_TEXT_LENGTH),
        ...(args.choice !== undefined && { choice: args.choice.slice(0, MAX_REPORT_TEXT_LENGTH) }),
        ...(args.gaps !== undefined && { gaps: args.gaps.slice(0, MAX_REPORT_TEXT_LENGTH) }),
        archivedIndex: requireUnsignedInteger("archivedIndex", args.archivedIndex),
        neededIndex: requireUnsignedInteger("neededIndex", args.neededIndex),
      });
      if (!isTaken)
        throw invalidArgumentError(
          `a cluster has at most ${MAX_ARCHIVES} archives: see "raftkv backup forget"`,
        );
      const isNew = archive !== "" && !node.logFeed.archiveProgress.isRegistered(archive);
      if (isNew && !isAdding && node.status().role === "leader") {
        isAdding = true;
        void expectArchive(archive, true).then(() => (isAdding = false));
      }
      // Wake the node, so that it deletes the log files that the backup agent no longer needs.
      node.wake();
      if (args.to === undefined) await broadcastBackupProgress(args, call);
      return {};
    },
  };
}

async function readLog(
  context: BackupContext,
  args: ReadLogArgs,
  call: CallContext,
): Promise<Partial<LogReply>> {
  const { node, identity } = context;
  const { logFeed } = node;
  const waitMs = Math.min(requireUnsignedInteger("waitMs", args.waitMs), MAX_LONG_POLL_MS);
  const from = requireUnsignedInteger("from", args.from);
  const wantsEntries = from > 0 && args.clusterId === identity.clusterId;
  const timeOfDayMs = node.wallClock.localWallClockMs;
  const isCurrent =
    (!wantsEntries || logFeed.canReaderCatchUpInOneRead(from)) && (await tryCatchUpWithLeader(context));
  if (wantsEntries && isCurrent) await logFeed.untilApplied(from, waitMs);
  if (wantsEntries && from <= node.appliedIndex) await call.memory.enterGate(LOG_BATCH_SLOT);
  const batch = wantsEntries
    ? await logFeed.read(from)
    : { entries: [], stateSummary: logFeed.currentStateSummary };
  return {
    clusterId: identity.clusterId,
    entries: entriesToWire(batch?.entries ?? []),
    revision: batch?.stateSummary?.revision ?? 0,
    timeMs: batch?.stateSummary?.timeMs ?? 0,
    keys: batch?.stateSummary?.keys ?? 0,
    runningChecksum: batch?.stateSummary?.runningChecksum ?? 0,
    waypoints: logFeed.lineageSamples,
    appliedIndex: node.appliedIndex,
    isGone: batch === null,
    isCurrent,
    isLeader: node.status().role === "leader",
    ...(timeOfDayMs !== undefined && { timeOfDayMs }),
  };
}

function otherMemberUrls(
  { members, identity, callerNeedsPeerUrls }: BackupContext,
  call: CallContext,
): readonly string[] {
  const kind = callerNeedsPeerUrls?.(call) === true ? "peerUrls" : "clientUrls";
  return members.list().flatMap((member) => (member.id === identity.serverId ? [] : member[kind]));
}

/** Resolves to whether this member applies all previously acknowledged writes in time. */
function tryCatchUpWithLeader({ node, clock }: BackupContext): Promise<boolean> {
  const read = (): Promise<boolean> => node.awaitLinearizableRead().then(({ kind }) => kind === "ready");
  return raceTimer(
    clock,
    callTimeoutMs(CATCH_UP_WITH_LEADER_TIMEOUT_MS, node.farthestVoterRoundTripMs),
    read,
    () => false,
  );
}

function throwIfStandbyAwaitsFirstCopy({ logFeed }: Node): void {
  if (logFeed.isStandbyAwaitingFirstCopy)
    throw new RaftKvError("unavailable", "the standby has not loaded its source yet");
}

async function takeBaseSnapshot({ node, snapshots }: BackupContext): Promise<BaseReply> {
  throwIfStandbyAwaitsFirstCopy(node);
  await node.maintenance.takeSnapshot();
  const source = await node.maintenance.openSnapshot();
  if (source !== null) snapshots.add(source);
  const mark = source === null ? null : node.logFeed.stateSummaryAt(source.info.position.index);
  // The cluster may have become a standby while the snapshot was being taken.
  throwIfStandbyAwaitsFirstCopy(node);
  if (
    source === null ||
    mark === null ||
    checksumOfSampleAtOrBefore(node.logFeed.lineageSamples, mark.index) === NEVER_MATCHING_LINEAGE_CHECKSUM
  )
    throw new RaftKvError("unavailable", "the snapshot was replaced; retry");
  return { ...snapshotInfoToWire(source.info), ...mark, waypoints: node.logFeed.lineageSamples };
}
