/**
 * Writes and reads the objects of an archive (layout.ts). The store must add the envelope. Inside it:
 *
 *   base   a backup, as `raftkv snapshot save` writes it
 *   log    a protobuf message whose field 1 is repeated: LogEntry of raft.proto, for each entry that the name has
 *   hash   the text of kv/state/state-hash.ts
 */
import { assert, defined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../base/protobuf/message-writer.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { decodeEntry, writeEntry } from "../../engine/raft/entry-codec.ts";
import type { Entry, LogIndex } from "../../engine/raft/entry.ts";
import { objectBytes, type ObjectStore } from "../objects/object-store.ts";
import {
  catalogueOf,
  historyCatalogueOf,
  type HistoryCatalogue,
  type HashObject,
  type LogObject,
} from "./catalogue.ts";
import {
  formatObjectName,
  type BaseName,
  type LogName,
  historyFolder,
  type HistoryName,
  type NoteName,
  type Trace,
} from "./layout.ts";

/** A reader holds several log objects in memory. So a writer ends one when its entries have reached this size. */
export const LOG_OBJECT_BYTES = 16 * 1024 * 1024;

const ENTRIES = 1;

export type ReadableStore = Pick<ObjectStore, "location" | "get" | "list">;

export interface LogBatch extends HistoryName {
  readonly trace?: Trace;
  /** Committed, consecutive, and at least one. */
  readonly entries: readonly Entry[];
  /** After the last entry; 0: unknown. */
  readonly revision: Revision;
  /** Of the first entry that has a time, and the latest time of any entry. Both are 0 if none has one. */
  readonly firstTimeMs: number;
  readonly timeMs: number;
}

/** Resolves to all clusters of an archive. Rejects as the store, and with NewerFormatError. */
export async function readCatalogue(store: ReadableStore): Promise<readonly HistoryCatalogue[]> {
  return catalogueOf(await store.list(""));
}

/** As readCatalogue, for one cluster. It has no span if the archive has no base of it. */
export async function readHistoryCatalogue(
  store: ReadableStore,
  clusterId: string,
  branch: number = 1,
): Promise<HistoryCatalogue> {
  const [found] = catalogueOf(await store.list(`${historyFolder({ clusterId, branch })}/`));
  return found ?? historyCatalogueOf(clusterId, [], { branch, notes: [] });
}

export function writeNote(store: ObjectStore, note: NoteName): Promise<void> {
  return store.put(formatObjectName(note), new Uint8Array());
}

/** Stores a snapshot with its segments (snapshot-stream.ts). `timeMs` is the latest time of an entry in it. */
export function writeBase(
  store: ObjectStore,
  base: Omit<BaseName, "kind">,
  chunks: AsyncIterable<Uint8Array>,
  expectedBytes?: number,
): Promise<void> {
  return store.put(formatObjectName({ ...base, kind: "base" }), chunks, expectedBytes);
}

/** Resolves to what the new object is named after. */
export async function writeLog(store: ObjectStore, { entries, ...batch }: LogBatch): Promise<LogName> {
  const firstIndex = defined(entries[0], "a log object has entries").index;
  assert(
    entries.every(({ index }, at) => index === firstIndex + at),
    "the entries of a log object are consecutive",
  );
  const writer = new MessageWriter();
  for (const entry of entries.toReversed()) writer.messageField(ENTRIES, () => writeEntry(writer, entry));
  const name: LogName = { ...batch, kind: "log", firstIndex, index: firstIndex + entries.length - 1 };
  await store.put(formatObjectName(name), writer.buffer.subarray(writer.start));
  return name;
}

/** Stores a member's hash of its state after an entry. A restore compares its state with it. */
export function writeHash(
  store: ObjectStore,
  clusterId: string,
  index: LogIndex,
  hash: string,
  branch: number = 1,
): Promise<void> {
  return store.put(formatObjectName({ kind: "hash", clusterId, branch, index }), Buffer.from(hash));
}

/** Resolves when the whole object is checked. Rejects with RaftKvError "corruption" that names it, and as the store. */
export async function readLog(
  store: ReadableStore,
  { name, firstIndex, index }: Pick<LogObject, "name" | "firstIndex" | "index">,
): Promise<readonly Entry[]> {
  const cursor = new MessageCursor(await objectBytes(store.get(name)));
  const entries: Entry[] = [];
  const damage = (what: string): RaftKvError =>
    new RaftKvError("corruption", `${store.location}/${name} is damaged: ${what}`);
  try {
    while (cursor.find(bytesTag(ENTRIES)))
      entries.push(decodeEntry(firstIndex + entries.length, cursor.message()));
  } catch (error) {
    throw error instanceof RaftKvError ? damage(error.message) : error;
  }
  if (entries.length !== index - firstIndex + 1) throw damage(`it has ${entries.length} entries`);
  return entries;
}

/** Rejects as the store. */
export async function readHash(store: ReadableStore, { name }: HashObject): Promise<string> {
  return (await objectBytes(store.get(name))).toString();
}
