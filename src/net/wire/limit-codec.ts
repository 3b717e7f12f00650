/** Converts the requests and answers of the service Limits to its messages in raft.proto, and back. */
import { textOf } from "../../base/byte-string.ts";
import { invalid } from "../../base/received.ts";
import { MEASURES, type Limit, type Measure } from "../../engine/kv/limits.ts";
import { schema } from "./definition.ts";
import { MessageCodec } from "./message-codec.ts";
import type { RpcCodec } from "./rpc-codec.ts";

export interface LimitChange {
  readonly former: Limit | null;
}

/** raft.proto documents the fields. */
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

interface LimitMessage extends Readonly<Partial<Record<Measure, number>>> {
  readonly prefix: Buffer;
  readonly user: string;
  readonly dryRun: boolean;
}

function codec(message: string): MessageCodec {
  return new MessageCodec(schema.lookupType(`raft.${message}`));
}

function changeRpc(method: string): RpcCodec<Limit, LimitChange> {
  return {
    path: `/raft.Limits/${method}`,
    encodeRequest: (limit) => codec("Limit").encode(messageOf(limit)),
    decodeRequest: (bytes) => limitOf(codec("Limit").decode(bytes) as LimitMessage),
    encodeAnswer: ({ former }) => codec("LimitChange").encode({ former: former && messageOf(former) }),
    decodeAnswer: (bytes) => {
      const { former } = codec("LimitChange").decode(bytes) as { readonly former: LimitMessage | null };
      return { former: former && limitOf(former) };
    },
  };
}

export const SET_LIMIT: RpcCodec<Limit, LimitChange> = changeRpc("SetLimit");
export const REMOVE_LIMIT: RpcCodec<Limit, LimitChange> = changeRpc("RemoveLimit");

export const LIST_LIMITS: RpcCodec<{ readonly local: boolean }, LimitList> = {
  path: "/raft.Limits/ListLimits",
  encodeRequest: (request) => codec("ListLimitsArgs").encode(request),
  decodeRequest: (bytes) => codec("ListLimitsArgs").decode(bytes) as { readonly local: boolean },
  encodeAnswer: ({ limits, silentMembers }) =>
    codec("LimitList").encode({
      limits: limits.map(({ limit, uses }) => ({ limit: messageOf(limit), uses })),
      silentMembers,
    }),
  decodeAnswer: (bytes) => {
    const { limits, silentMembers } = codec("LimitList").decode(bytes) as {
      readonly limits: readonly { readonly limit: LimitMessage; readonly uses: readonly MeasureUse[] }[];
      readonly silentMembers: readonly string[];
    };
    return { limits: limits.map(({ limit, uses }) => ({ limit: limitOf(limit), uses })), silentMembers };
  },
};

function messageOf({ scope, name, isDryRun, ...numbers }: Limit): object {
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
