/** Codecs that convert the requests and responses of the Limits service to and from their raft.proto messages. */
import { decodeUtf8OrNull } from "../../base/byte-string.ts";
import { invalidArgumentError } from "../../base/received.ts";
import { LIMIT_KINDS, type UsageLimit, type LimitKind } from "../../engine/kv/limits.ts";
import { codecOfNativeMessage } from "./definition.ts";
import type { ServedRpc } from "./rpc.ts";
import type { Limit as LimitMessage, ListLimitsArgs, MessageToSend } from "./wire.ts";

export interface LimitChange {
  readonly former: UsageLimit | null;
}

/**
 * The current usage of one quantity that a quota or rate limit restricts, such as the number of keys. raft.proto
 * documents the fields.
 */
export interface LimitUsage {
  readonly measure: LimitKind;
  readonly used?: number | undefined;
  readonly reached: number;
}

export interface LimitStatus {
  readonly limit: UsageLimit;
  readonly uses: readonly LimitUsage[];
}

export interface LimitList {
  readonly limits: readonly LimitStatus[];
  readonly silentMembers: readonly string[];
}

function limitChangeRpc(path: string): ServedRpc<UsageLimit, LimitChange> {
  return {
    path,
    requestSerialize: (limit) => codecOfNativeMessage("raft.Limit").encode(limitToWire(limit)),
    requestDeserialize: (bytes) => limitFromWire(codecOfNativeMessage("raft.Limit").decode(bytes)),
    responseSerialize: ({ former }) =>
      codecOfNativeMessage("raft.LimitChange").encode({ former: former && limitToWire(former) }),
    responseDeserialize: (bytes) => {
      const { former } = codecOfNativeMessage("raft.LimitChange").decode(bytes);
      return { former: former && limitFromWire(former) };
    },
  };
}

export const SET_LIMIT_RPC: ServedRpc<UsageLimit, LimitChange> = limitChangeRpc("/raft.Limits/SetLimit");
export const REMOVE_LIMIT_RPC: ServedRpc<UsageLimit, LimitChange> =
  limitChangeRpc("/raft.Limits/RemoveLimit");

export const LIST_LIMITS_RPC: ServedRpc<ListLimitsArgs, LimitList> = {
  path: "/raft.Limits/ListLimits",
  requestSerialize: (request) => codecOfNativeMessage("raft.ListLimitsArgs").encode(request),
  requestDeserialize: (bytes) => codecOfNativeMessage("raft.ListLimitsArgs").decode(bytes),
  responseSerialize: ({ limits, silentMembers }) =>
    codecOfNativeMessage("raft.LimitList").encode({
      limits: limits.map(({ limit, uses }) => ({ limit: limitToWire(limit), uses })),
      silentMembers,
    }),
  responseDeserialize: (bytes) => {
    const { limits, silentMembers } = codecOfNativeMessage("raft.LimitList").decode(bytes);
    return {
      limits: limits.map(({ limit, uses }) => ({ limit: limitFromWire(limit), uses })),
      silentMembers,
    };
  },
};

function limitToWire({ scope, name, isDryRun, ...numbers }: UsageLimit): MessageToSend<LimitMessage> {
  return {
    ...numbers,
    [scope]: scope === "user" ? (decodeUtf8OrNull(name) ?? name) : name,
    dryRun: isDryRun,
  };
}

function limitFromWire(message: LimitMessage): UsageLimit {
  const { prefix, user, dryRun } = message;
  if (user !== "" && prefix.length > 0)
    throw invalidArgumentError("a limit is for a prefix or for a user, not for both");
  const given = LIMIT_KINDS.filter((measure) => message[measure] !== undefined);
  return {
    scope: user === "" ? "prefix" : "user",
    name: (user === "" ? prefix : Buffer.from(user)).toString("latin1"),
    ...Object.fromEntries(given.map((measure) => [measure, message[measure]])),
    isDryRun: dryRun,
  };
}
