/**
 * The objects of an archive. Their names say what they cover, so a listing is the whole catalogue:
 *
 *   <cluster id>/base/<index>-<revision>-<time>-<checksum>.v1            the state after an entry (snapshot-stream.ts)
 *   <cluster id>/log/<first>-<last>-<revision>-<first time>-<time>.v1    committed entries (archive-objects.ts)
 *   <cluster id>/hash/<index>.v1                                         a member's hash of the state after an entry
 *
 * Indexes have 16 digits, so that names sort in the order of the log. <revision> and <time> are those after the last entry. Times are
 * milliseconds since 1970. 0 means unknown. The number after "v" is the format. Every object is in an envelope (../objects/).
 *
 * Committed entries are the same at every member, so objects never contradict each other, and may overlap.
 */
import type { Revision } from "../../engine/kv/key-version.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { wrongFormat } from "../../engine/storage/refusal.ts";

const ARCHIVE_FORMAT = 1;

/** The state of a cluster after an entry. `revision` and `timeMs` are 0 if they are unknown. */
export interface Mark {
  readonly index: LogIndex;
  readonly revision: Revision;
  readonly timeMs: number;
}

export interface BaseName extends Mark {
  readonly kind: "base";
  readonly clusterId: string;
  /** As in SnapshotInfo. It differs between members. */
  readonly checksum: string;
}

/** Its mark is that of its last entry. */
export interface LogName extends Mark {
  readonly kind: "log";
  readonly clusterId: string;
  readonly firstIndex: LogIndex;
  readonly firstTimeMs: number;
}

export interface HashName {
  readonly kind: "hash";
  readonly clusterId: string;
  readonly index: LogIndex;
}

export type ObjectName = BaseName | LogName | HashName;

const NAME = /^([^/]+)\/([a-z]+)\/([^/]+)\.v(\d+)$/;
const FIELDS: Readonly<Record<string, RegExp>> = {
  base: /^\d{16}-\d+-\d+-[0-9a-f]+$/,
  log: /^\d{16}-\d{16}-\d+-\d+-\d+$/,
  hash: /^\d{16}$/,
};

/** Returns the folder of a cluster. Its id can be any text, so each unusual character is written as "_" and four hex digits. */
export function folderOf(clusterId: string): string {
  return clusterId.replaceAll(/[^A-Za-z0-9-]/g, (c) => `_${c.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

export function formatObjectName(object: ObjectName): string {
  return `${folderOf(object.clusterId)}/${object.kind}/${fieldsOf(object).join("-")}.v${ARCHIVE_FORMAT}`;
}

function fieldsOf(object: ObjectName): readonly (string | number)[] {
  const index = paddedIndex(object.index);
  if (object.kind === "hash") return [index];
  if (object.kind === "base") return [index, object.revision, object.timeMs, object.checksum];
  return [paddedIndex(object.firstIndex), index, object.revision, object.firstTimeMs, object.timeMs];
}

export function paddedIndex(index: LogIndex): string {
  return String(index).padStart(16, "0");
}

/** Returns null for a name that is no part of an archive. Throws NewerFormatError for an object of a later release. */
export function parseObjectName(name: string): ObjectName | null {
  const [, folder = "", kind = "", text = "", format = "0"] = NAME.exec(name) ?? [];
  if (Number(format) > ARCHIVE_FORMAT) throw wrongFormat(name, Number(format), ARCHIVE_FORMAT);
  if (Number(format) < 1 || !Object.hasOwn(FIELDS, kind) || FIELDS[kind]?.test(text) !== true) return null;
  const clusterId = folder.replaceAll(/_([0-9a-f]{4})/g, (_, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
  const fields = text.split("-");
  const [a = 0, b = 0, c = 0, d = 0, e = 0] = fields.map(Number);
  if (kind === "hash") return { kind, clusterId, index: a };
  if (kind === "base")
    return { kind, clusterId, index: a, revision: b, timeMs: c, checksum: fields[3] ?? "" };
  if (a > b) return null;
  return { kind: "log", clusterId, firstIndex: a, index: b, revision: c, firstTimeMs: d, timeMs: e };
}
