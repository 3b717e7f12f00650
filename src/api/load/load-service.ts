/**
 * Implements the Load service of raft.proto. The process that receives a call collects the load statistics of all
 * members, using the caller's identity, and merges them.
 */
import { RaftKvError } from "../../base/errors.ts";
import { MINUTE_MS } from "../../base/time.ts";
import type { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { MemberLoad, MemberSeries, SeriesReply, TopReply } from "../../net/wire/wire.ts";
import { TOP_COMMAND_MAX_ROWS, TOP_COMMAND_MAX_SAMPLING_SECONDS } from "../../net/wire/arguments.ts";
import type { Handlers } from "../rpc-server.ts";
import type { LoadAccounting } from "./accounting.ts";
import { LoadTables } from "./load-tables.ts";
import type { ServerIdentity } from "../../engine/storage/identity.ts";
import { type MemberAnswer, askMembers } from "../ask-members.ts";
import {
  SERIES_RETENTION_MS,
  FULL_RESOLUTION_RETENTION_MS,
  intervalStartMs,
  chartResolutionMs,
} from "../series/points.ts";
import type { TimeSeriesRecorder } from "../series/series-recorder.ts";
import { memberName } from "../../health/naming.ts";

const DEFAULT_LOAD_WINDOW_SECONDS = 5;
const DEFAULT_TOP_ROWS = 20;

type MemberIdsAndNames = readonly { readonly id: MemberId; readonly name: string }[];

/** The load data of the member that serves the call. */
export interface LocalLoadStatsSource {
  readonly identity: Pick<ServerIdentity, "clusterId" | "serverId">;
  /** The member's load accounting, or null if it is disabled. */
  readonly loadAccounting: Pick<LoadAccounting, "recentLoad"> | null;
  readonly timeSeriesRecorder: Pick<TimeSeriesRecorder, "read" | "perMinuteStatsStore">;
  /** Returns the ids and names of all members. */
  readonly memberNames: () => MemberIdsAndNames;
}

/** Returns the handlers of the Load service. `own` is this member's load data, or null at a frontend. */
export function createLoadServiceHandlers(
  current: CurrentCluster,
  own: LocalLoadStatsSource | null,
): Handlers<"Load"> {
  return {
    Top: async (args, call) => {
      const seconds =
        requireInRange(args.seconds, TOP_COMMAND_MAX_SAMPLING_SECONDS, "seconds") ||
        DEFAULT_LOAD_WINDOW_SECONDS;
      const limit = requireInRange(args.limit, TOP_COMMAND_MAX_ROWS, "limit") || DEFAULT_TOP_ROWS;
      const atMs = args.atMs === undefined ? undefined : intervalStartMs(args.atMs, MINUTE_MS);
      const request = {
        currentCluster: current,
        incomingCall: call,
        method: ["Load", "Top"],
        args: { ...args, seconds, limit },
        localMember: own && {
          identity: own.identity,
          read: (): TopReply => buildLocalLoadReply(own, seconds, atMs),
        },
      } as const;
      return askMembers(request, (answers) => {
        if ((own === null || atMs !== undefined) && answers.every(({ reply }) => reply === null)) {
          const reasons = answers.map(
            ({ id, error }) => `${memberName(own?.memberNames() ?? [], id)}: ${error}`,
          );
          throw new RaftKvError("failedPrecondition", `no member has told its load: ${reasons.join("; ")}`);
        }
        return {
          ...mergeLoadRepliesOfMembers(answers, limit, own?.memberNames() ?? []),
          ...(atMs !== undefined && { atMs }),
        };
      });
    },
    Series: async (args, call) => {
      const rangeMs =
        1000 * requireInRange(args.seconds, SERIES_RETENTION_MS / 1000, "seconds") ||
        FULL_RESOLUTION_RETENTION_MS;
      const request = {
        currentCluster: current,
        incomingCall: call,
        method: ["Load", "Series"],
        args,
        localMember: own && {
          identity: own.identity,
          read: (): SeriesReply => localReplyToSeriesRpc(own, rangeMs),
        },
      } as const;
      return askMembers(request, (answers) => mergeSeriesReplies(answers, rangeMs, own?.memberNames() ?? []));
    },
  };
}

function mergeLoadRepliesOfMembers(
  answers: readonly MemberAnswer<TopReply>[],
  limit: number,
  known: MemberIdsAndNames,
): TopReply {
  const replies = answers.flatMap(({ reply }) => reply ?? []);
  const tables = new LoadTables();
  for (const reply of replies) tables.addFromWire(reply);
  const names = [...known, ...replies.flatMap(({ members }) => members)];
  return {
    windowMs: Math.max(1, ...replies.map(({ windowMs }) => windowMs)),
    ...tables.topRowsForDisplay(limit),
    members: answers.map(({ id, reply, error }): MemberLoad => ({
      id,
      name: findMemberName(id, names),
      error,
      load: reply?.total ?? null,
      ...(reply?.atMs !== undefined && { windowMs: reply.windowMs }),
    })),
  };
}

function buildLocalLoadReply(own: LocalLoadStatsSource, seconds: number, atMs: number | undefined): TopReply {
  const load =
    atMs === undefined
      ? own.loadAccounting?.recentLoad(seconds)
      : own.timeSeriesRecorder.perMinuteStatsStore.recordedLoadOfMinute(atMs);
  if (!load) {
    const why =
      own.loadAccounting === null
        ? "its accounting is turned off"
        : own.timeSeriesRecorder.perMinuteStatsStore.warningAboutFileError;
    throw new RaftKvError("failedPrecondition", why || "it has no record of that minute");
  }
  const members = own.memberNames().map(({ id, name }) => ({ id, name, error: "", load: null }));
  return {
    windowMs: load.windowMs,
    ...load.tables.shrinkAndExportForMerging(),
    members,
    ...(atMs !== undefined && { atMs }),
  };
}

function localReplyToSeriesRpc(
  { timeSeriesRecorder, identity: { serverId: id }, memberNames }: LocalLoadStatsSource,
  rangeMs: number,
): SeriesReply {
  const { nowMs, points } = timeSeriesRecorder.read(rangeMs);
  const member = {
    id,
    name: findMemberName(id, memberNames()),
    error: "",
    points,
    warning: timeSeriesRecorder.perMinuteStatsStore.warningAboutFileError,
  };
  return { stepMs: chartResolutionMs(rangeMs), nowMs, members: [member] };
}

function mergeSeriesReplies(
  answers: readonly MemberAnswer<SeriesReply>[],
  rangeMs: number,
  names: MemberIdsAndNames,
): SeriesReply {
  const times = answers.flatMap(({ reply }) => reply?.nowMs ?? []).toSorted((a, b) => a - b);
  const members = answers.map(
    ({ id, reply, error }): MemberSeries =>
      reply?.members[0] ?? { id, name: findMemberName(id, names), error, points: [], warning: "" },
  );
  return { stepMs: chartResolutionMs(rangeMs), nowMs: times[times.length >> 1] ?? 0, members };
}

function findMemberName(id: MemberId, names: MemberIdsAndNames): string {
  return names.find((each) => each.id === id && each.name !== "")?.name ?? "";
}

function requireInRange(value: number, max: number, name: string): number {
  if (value >= 0 && value <= max) return value;
  throw new RaftKvError("invalidArgument", `${name} must be from 1 to ${max}, not ${value}`);
}
