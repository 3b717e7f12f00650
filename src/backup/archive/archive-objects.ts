/**
 * Writes and reads the objects of an archive (layout.ts). The given store must wrap each object in an envelope
 * (envelope.ts). The payload depends on the kind of object:
 * - base: a snapshot, as `raftkv snapshot save` writes it.
 * - log: a protobuf message with `repeated LogEntry` (raft.proto) as field 1. The object's name gives the index range.
 * - hash: a state hash as text (kv/state/state-hash.ts).
 */
import { assert, requireDefined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../base/protobuf/message-writer.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { decodeEntry, writeEntry } from "../../engine/raft/entry-codec.ts";
import type { Entry, LogIndex } from "../../engine/raft/entry.ts";
import { contentToBuffer, type ObjectStore } from "../objects/object-store.ts";
import {
  buildArchiveCatalogue,
  buildArchivedHistory,
  type ArchivedHistory,
  type StateHashObject,
  type LogObject,
} from "./catalogue.ts";
import {
  formatObjectName,
  type ParsedBaseSnapshotName,
  type ParsedLogObjectName,
  historyFolder,
  type HistoryName,
  type ParsedMarkerName,
  type LineageAndKeyCount,
} from "./layout.ts";

/** The size limit of a log object's entries. It bounds the memory of a reader. */
export const MAX_LOG_OBJECT_BYTES = 16 * 1024 * 1024;

const LOG_OBJECT_ENTRIES_FIELD = 1;

export type ReadableObjectStore = Pick<ObjectStore, "location" | "get" | "list">;

export interface LogBatch extends HistoryName {
  /** The lineage checksums that identify the log from which the entries come. Absent if the cluster records no lineage. */
  readonly trace?: LineageAndKeyCount;
  /** One or more consecutive, committed entries. */
  readonly entries: readonly Entry[];
  /** The revision after the last entry; 0 if unknown. */
  readonly revision: Revision;
  /**
   * `firstTimeMs` is the first timestamp among the entries, and `timeMs` is the latest. Both are 0 if no entry has a
   * timestamp.
   */
  readonly firstTimeMs: number;
  readonly timeMs: number;
}

/** Lists the archive, and returns one history per folder. Rejects with the store's errors or NewerFormatError. */
export async function listArchivedHistories(store: ReadableObjectStore): Promise<readonly ArchivedHistory[]> {
  return buildArchiveCatalogue(await store.list(""));
}

/** Lists one archive folder of a cluster. If the folder has no base snapshot, the result has no restorable ranges (`spans`). */
export async function readArchivedHistory(
  store: ReadableObjectStore,
  clusterId: string,
  branch: number = 1,
): Promise<ArchivedHistory> {
  const [found] = buildArchiveCatalogue(await store.list(`${historyFolder({ clusterId, branch })}/`));
  return found ?? buildArchivedHistory(clusterId, [], { branch, markers: [] });
}

export function writeMarker(store: ObjectStore, note: ParsedMarkerName): Promise<void> {
  return store.put(formatObjectName(note), new Uint8Array());
}

/**
 * Stores a base snapshot, including its segments (snapshot-stream.ts). `base.timeMs` is the latest timestamp of the
 * entries that it covers.
 */
export function writeBase(
  store: ObjectStore,
  base: Omit<ParsedBaseSnapshotName, "kind">,
  chunks: AsyncIterable<Uint8Array>,
  expectedBytes?: number,
): Promise<void> {
  return store.put(formatObjectName({ ...base, kind: "base" }), chunks, expectedBytes);
}

/** Stores a batch of entries as one log object, and resolves to the fields of its name. */
export async function writeLogObject(
  store: ObjectStore,
  { entries, ...batch }: LogBatch,
): Promise<ParsedLogObjectName> {
  const firstIndex = requireDefined(entries[0], "a log object has entries").index;
  assert(
    entries.every(({ index }, at) => index === firstIndex + at),
    "the entries of a log object are consecutive",
  );
  const writer = new MessageWriter();
  for (const entry of entries.toReversed())
    writer.writeMessageField(LOG_OBJECT_ENTRIES_FIELD, () => writeEntry(writer, entry));
  const name: ParsedLogObjectName = {
    ...batch,
    kind: "log",
    firstIndex,
    index: firstIndex + entries.length - 1,
  };
  await store.put(formatObjectName(name), writer.buffer.subarray(writer.messageStartOffset));
  return name;
}

/** Stores a member's state hash at a log index, against which a restore verifies its own state. */
export function writeStateHash(
  store: ObjectStore,
  clusterId: string,
  index: LogIndex,
  hash: string,
  branch: number = 1,
): Promise<void> {
  return store.put(formatObjectName({ kind: "hash", clusterId, branch, index }), Buffer.from(hash));
}

/** Reads and verifies a log object. Rejects with RaftKvError "corruption" or the store's errors. */
export async function readLogObject(
  store: ReadableObjectStore,
  { name, firstIndex, index }: Pick<LogObject, "name" | "firstIndex" | "index">,
  unpackWhen?: Promise<void>,
): Promise<readonly Entry[]> {
  const cursor = new MessageCursor(await contentToBuffer(store.get(name, unpackWhen)));
  const entries: Entry[] = [];
  const damage = (what: string): RaftKvError =>
    new RaftKvError("corruption", `${store.location}/${name} is damaged: ${what}`);
  try {
    while (cursor.seekToTag(bytesTag(LOG_OBJECT_ENTRIES_FIELD)))
      entries.push(decodeEntry(firstIndex + entries.length, cursor.readMessage()));
  } catch (error) {
    throw error instanceof RaftKvError ? damage(error.message) : error;
  }
  if (entries.length !== index - firstIndex + 1) throw damage(`it has ${entries.length} entries`);
  return entries;
}

export async function readStateHash(store: ReadableObjectStore, { name }: StateHashObject): Promise<string> {
  return (await contentToBuffer(store.get(name))).toString();
}
