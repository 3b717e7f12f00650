/** The messages of the service Backup in raft.proto, which documents the fields. */
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../base/protobuf/message-writer.ts";
import { decodeEntry, writeEntry } from "../../engine/raft/entry-codec.ts";
import type { Entry, LogIndex } from "../../engine/raft/entry.ts";
import type { Rpc, SnapshotData, WireSnapshotInfo } from "./wire.ts";
import type { Waypoint } from "../../engine/kv/state/lineage.ts";
import type { ArchiveReport } from "../../engine/node/feed/archive-progress.ts";

const ENTRY = 1;

export interface BackupTarget {
  readonly clusterId: string;
  readonly to?: number;
}

export interface ReadLogArgs extends BackupTarget {
  readonly from: number;
  readonly waitMs: number;
}

interface Traced {
  readonly keys: number;
  readonly runningChecksum: number;
  readonly waypoints: readonly Waypoint[];
}

export interface LogReply extends Traced {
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

export interface BaseReply extends WireSnapshotInfo, Traced {
  readonly revision: number;
  readonly timeMs: number;
}

export type ReportArgs = BackupTarget & ArchiveReport;

export interface ForgetArgs extends BackupTarget {
  readonly archive: string;
}

export interface BackupRpcs {
  readonly ReadLog: Rpc<ReadLogArgs, LogReply>;
  readonly TakeBase: Rpc<BackupTarget, BaseReply>;
  readonly ReadBase: Rpc<BackupTarget & WireSnapshotInfo & { readonly offset: number }, SnapshotData>;
  readonly ReadHash: Rpc<
    BackupTarget,
    { readonly index: number; readonly hash: string } & Pick<Traced, "waypoints">
  >;
  readonly ReadLineage: Rpc<BackupTarget, Pick<LogReply, "clusterId" | "appliedIndex" | "waypoints">>;
  readonly ForgetArchive: Rpc<ForgetArgs, object>;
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
