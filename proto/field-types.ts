/** The fields whose TypeScript type says more than a .proto file can. Run `make generate` after a change. */

/**
 * Strings and messages that are read as bytes, which have the same encoding. For keys and values, the decoder of strings
 * would silently replace invalid UTF-8. For writes, it would create an object for each.
 */
export const BYTES_FIELDS: readonly string[] = [
  "raft.StringArg.arg",
  "raft.KeyValue.key",
  "raft.KeyValue.value",
  "raft.GetKey.key",
  "raft.ListArgs.prefix",
  "raft.ListEntry.key",
  "raft.ListEntry.value",
  "raft.Reply.value",
  "raft.PutManyArgs.writes",
];

/** The decoder returns a cursor for each log entry, which spares a copy. */
export const CURSOR_FIELD = "raft.AppendEntriesArgs.entries";

export const NARROWED_FIELDS: Readonly<Record<string, string>> = {
  [CURSOR_FIELD]: 'readonly import("../src/base/protobuf/message-cursor.ts").MessageCursor[]',
  "raft.ClusterEvent.kind":
    '"elected" | "unreachable" | "reachable" | "restarted" | "added" | "promoted" | "removed"',
  "raft.MemberVerdict.state": '"equal" | "differs" | "unknown"',
  "raft.MeasureUse.measure": 'Exclude<keyof Limit, "prefix" | "user" | "dryRun">',
  "raft.MomentReply.outcome": '"found" | "compacted" | "unknown" | "future" | "ambiguous"',
  "raft.Permission.access": 'import("../src/engine/kv/auth/permission.ts").Access',
};

/** Messages within responses that a server always sets. */
export const PRESENT_FIELDS: readonly string[] = [
  "raft.Change.current",
  "raft.ChildSize.size",
  "raft.ChildrenReply.others",
  "raft.ChildrenReply.total",
  "raft.ClientLoad.load",
  "raft.LimitStatus.limit",
  "raft.PrefixLoad.load",
  "raft.TopReply.total",
];
