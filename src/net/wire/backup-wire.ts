/** The messages of the service Backup in raft.proto, which documents the fields. */
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../base/protobuf/message-writer.ts";
import { decodeEntry, writeEntry } from "../../engine/raft/entry-codec.ts";
import type { Entry, LogIndex } from "../../engine/raft/entry.ts";
import type { Rpc, SnapshotData, WireSnapshotInfo } from "./wire.ts";

const ENTRY = 1;

export interface BackupTarget {
  readonly clusterId: string;
  readonly to?: number;
}

export interface ReadLogArgs extends BackupTarget {
  readonly from: number;
  readonly waitMs: number;
}

export interface LogReply {
  readonly clusterId: string;
  readonly entries: Buffer;
  readonly revision: number;
  readonly timeMs: number;
  readonly appliedIndex: number;
  readonly isGone: boolean;
  readonly isCurrent: boolean;
  readonly isLeader: boolean;
  readonly clientUrls: readonly string[];
}

export interface BaseReply extends WireSnapshotInfo {
  readonly revision: number;
  readonly timeMs: number;
}

export interface ReportArgs extends BackupTarget {
  readonly agentId: string;
  readonly archivedIndex: number;
  readonly neededIndex: number;
}

export interface BackupRpcs {
  readonly ReadLog: Rpc<ReadLogArgs, LogReply>;
  readonly TakeBase: Rpc<BackupTarget, BaseReply>;
  readonly ReadBase: Rpc<BackupTarget & WireSnapshotInfo & { readonly offset: number }, SnapshotData>;
  readonly ReadHash: Rpc<BackupTarget, { readonly index: number; readonly hash: string }>;
  readonly ReportArchived: Rpc<ReportArgs, object>;
}

export function entriesToWire(entries: readonly Entry[]): Buffer {
  // The writer fills its buffer from the end.
  const writer = new MessageWriter();
  for (const entry of entries.toReversed()) writer.messageField(ENTRY, () => writeEntry(writer, entry));
  return writer.buffer.subarray(writer.start);
}

/** The commands are views of `bytes`. Throws RaftKvError "invalidArgument". */
export function entriesFromWire(firstIndex: LogIndex, bytes: Buffer): readonly Entry[] {
  const entries: Entry[] = [];
  const cursor = new MessageCursor(bytes);
  while (cursor.find(bytesTag(ENTRY)))
    entries.push(decodeEntry(firstIndex + entries.length, cursor.message()));
  return entries;
}
