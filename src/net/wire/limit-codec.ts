/** Converts the requests and answers of the service Limits to its messages in raft.proto, and back. */
import { textOf } from "../../base/byte-string.ts";
import { invalid } from "../../base/received.ts";
import { MEASURES, type Limit, type Measure } from "../../engine/kv/limits.ts";
import { raftCodecOf } from "./definition.ts";
import type { ServedRpc } from "./rpc.ts";
import type { Limit as LimitMessage, ListLimitsArgs, Outgoing } from "./wire.ts";

export interface LimitChange {
  readonly former: Limit | null;
}

/**
 * The current usage of one quantity that a quota or rate limit restricts, such as the number of keys. raft.proto
 * documents the fields.
 */
export interface MeasureUse {
  readonly measure: Measure;
  readonly used?: number | undefined;
  readonly reached: number;
}

export interface LimitStatus {
  readonly limit: Limit;
  readonly uses: readonly MeasureUse[];
}

export interface LimitList {
  readonly limits: readonly LimitStatus[];
  readonly silentMembers: readonly string[];
}

function changeRpc(path: string): ServedRpc<Limit, LimitChange> {
  return {
    path,
    requestSerialize: (limit) => raftCodecOf("raft.Limit").encode(messageOf(limit)),
    requestDeserialize: (bytes) => limitOf(raftCodecOf("raft.Limit").decode(bytes)),
    responseSerialize: ({ former }) =>
      raftCodecOf("raft.LimitChange").encode({ former: former && messageOf(former) }),
    responseDeserialize: (bytes) => {
      const { former } = raftCodecOf("raft.LimitChange").decode(bytes);
      return { former: former && limitOf(former) };
    },
  };
}

export const SET_LIMIT: ServedRpc<Limit, LimitChange> = changeRpc("/raft.Limits/SetLimit");
export const REMOVE_LIMIT: ServedRpc<Limit, LimitChange> = changeRpc("/raft.Limits/RemoveLimit");

export const LIST_LIMITS: ServedRpc<ListLimitsArgs, LimitList> = {
  path: "/raft.Limits/ListLimits",
  requestSerialize: (request) => raftCodecOf("raft.ListLimitsArgs").encode(request),
  requestDeserialize: (bytes) => raftCodecOf("raft.ListLimitsArgs").decode(bytes),
  responseSerialize: ({ limits, silentMembers }) =>
    raftCodecOf("raft.LimitList").encode({
      limits: limits.map(({ limit, uses }) => ({ limit: messageOf(limit), uses })),
      silentMembers,
    }),
  responseDeserialize: (bytes) => {
    const { limits, silentMembers } = raftCodecOf("raft.LimitList").decode(bytes);
    return { limits: limits.map(({ limit, uses }) => ({ limit: limitOf(limit), uses })), silentMembers };
  },
};

function messageOf({ scope, name, isDryRun, ...numbers }: Limit): Outgoing<LimitMessage> {
  return { ...numbers, [scope]: scope === "user" ? (textOf(name) ?? name) : name, dryRun: isDryRun };
}

function limitOf(message: LimitMessage): Limit {
  const { prefix, user, dryRun } = message;
  if (user !== "" && prefix.length > 0) throw invalid("a limit is for a prefix or for a user, not for both");
  const given = MEASURES.filter((measure) => message[measure] !== undefined);
  return {
    scope: user === "" ? "prefix" : "user",
    name: (user === "" ? prefix : Buffer.from(user)).toString("latin1"),
    ...Object.fromEntries(given.map((measure) => [measure, message[measure]])),
    isDryRun: dryRun,
  };
}
