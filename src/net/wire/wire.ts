/**
 * The generated types of raft.proto, which documents the fields. A received message has all fields, with proto3 defaults.
 * Keys and values are views of the received message: convert them to strings with base/text.ts before keeping them.
 */
import type { Services } from "../../../proto/index.ts";
import type { AppendEntriesArgs, ReadSnapshotArgs } from "../../../proto/raft.ts";
import type { ByteString } from "../../base/byte-string.ts";
import type { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { MessageWriter } from "../../base/protobuf/message-writer.ts";

export type * from "../../../proto/raft.ts";
// These protobuf types are exported with the prefix "Wire", because the engine has types with the same names.
export type {
  AppendEntriesReply as WireAppendEntriesReply,
  Code as WireCode,
  Consistency as WireConsistency,
  FetchValuesReply as WireFetchValuesReply,
  HashStateReply as WireHashStateReply,
  InstallSnapshotReply as WireInstallSnapshotReply,
  LeaderReply as WireLeaderReply,
  Member as WireMember,
  ReadIndexReply as WireReadIndexReply,
  Reply as WireReply,
  RequestVoteReply as WireRequestVoteReply,
  TimeoutNowReply as WireTimeoutNowReply,
} from "../../../proto/raft.ts";

export interface RpcTypes<Request, Response> {
  readonly request: Request;
  readonly response: Response;
}

/** The RPCs of each service of raft.proto, by its short name, such as "FrontEnd". */
export type ServiceRpcs = {
  readonly [Name in keyof Services as Name extends `raft.${infer Short}` ? Short : never]: Services[Name];
};

/** Maps the full name of each service, such as "etcdserverpb.KV", to the names of its methods. */
export type MethodNames = { readonly [Name in keyof Services]: keyof Services[Name] };

/**
 * Writes the elements of a repeated field directly to `out`, which avoids a buffer for each element. It must write them
 * in reverse order, because messages are encoded back to front.
 */
export type RepeatedFieldWriter = (out: MessageWriter, fieldNumber: number) => void;

/** A message to be sent. Any field can be left out. */
export type MessageToSend<Message> = {
  readonly [Field in keyof Message]?: OutgoingValue<Message[Field]> | undefined;
};

type OutgoingValue<Value> = Value extends Buffer | MessageCursor
  ? Uint8Array | ByteString
  : Value extends readonly (infer Element)[]
    ? | readonly OutgoingValue<Element>[]
      | (Element extends Buffer | MessageCursor ? RepeatedFieldWriter : never)
    : Value extends bigint
      ? bigint | number
      : MessageToSend<Value>;

/** A message of raft.proto in JSON, where bytes are strings in base64. */
export type AsJson<Value> = Value extends Buffer
  ? string
  : { readonly [Field in keyof Value]: AsJson<Value[Field]> };

/** The cluster and the server that a message is for. */
export type Recipient = Pick<AppendEntriesArgs, "clusterId" | "to">;

/** Identifies a snapshot file. */
export type WireSnapshotInfo = Omit<ReadSnapshotArgs, "offset">;
