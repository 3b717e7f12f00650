/**
 * `server_<i>.json`: the server's identity, term and vote, and the names of its log and snapshot files.
 *
 *   {
 *     "format": 6,
 *     "identity": {                             changed only by a rejoin or --force-new-cluster
 *       "clusterId": "…",
 *       "serverId": 0,
 *       "members": [{ "id": 0, "address": "", "voter": true }, …]
 *     },
 *     "hardState": { "currentTerm": 7, "votedFor": null, "abstainsUntil": null },
 *     "snapshot": "snapshot-812.jsonl",         null if there is none
 *     "log": ["log-0000000000000801.bin"],    in order
 *     "raisedAt": [2, 9],                       from format 6 on: the log indexes that raised the cluster version
 *                                               (raised-format.ts); in format 5, a number instead of an array
 *     "segments": [3, 1, 2],                    from format 5 on: the numbers of the snapshot's value segments
 *     "upgrade": { "toVersion": 6, "sinceMs": … },   only after an upgrade (upgrade-start.ts)
 *     "checksum": "5f6c2c1e"                    CRC-32 of the other fields as compact JSON, in this order
 *   }
 *
 * The file is always replaced as a whole (durable-files.ts). So it holds the old content or the new at every instant, and
 * everything that changes together changes at once: a log and the snapshot that replaces it, for example.
 *
 * The checksum is there because a wrong digit in a term or vote is still JSON, and would let a server vote twice. A file
 * with a right checksum and format must have been written by RaftKV, so its shape is not checked again.
 *
 * `server_<i>/state-copy.json` is written after the state file, and normally not synced. It may therefore lack the
 * latest vote, or show an abstention that has ended. It is used to detect an outdated state file, and to find a member's
 * files if the state file is damaged.
 */
import { crc32 } from "node:zlib";

import { assert } from "../../base/assert.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { HardState } from "../raft/hard-state.ts";
import { replaceFile, type SyncReferencedFilesCallback } from "./fs/durable-files.ts";
import type { FileSystem } from "./fs/file-system.ts";
import { decodeFormat1State } from "./legacy/format1-state.ts";
import { checksumText } from "./text-record.ts";
import { corruptFileError, unusableFileError, wrongFormatError } from "./refusal.ts";
import { CLUSTER_V1_FILE_FORMAT, serverPaths, serverIdOfStateFile, STATE_COPY_FILE } from "./server-files.ts";
import {
  fileFormatForClusterVersion,
  NEWEST_FILE_FORMAT,
  clusterVersionAt,
  type ClusterUpgradeIndexes,
} from "./raised-format.ts";
import { isCorruptionError, nullIfRaftKvError } from "../../base/errors.ts";
import { tryRead } from "./read-outcome.ts";
import type { ServerIdentity } from "./identity.ts";

export interface StateFileContent {
  readonly identity: ServerIdentity;
  readonly hardState: HardState;
  /** The name of the snapshot file in use; null if there is none. */
  readonly snapshot: string | null;
  /** The names of the files that make up the log, in order. */
  readonly log: readonly string[];
  /** The log indexes at which the cluster version was raised. Absent while the cluster is still at version 1. */
  readonly raisedAt?: ClusterUpgradeIndexes | undefined;
  /**
   * The file numbers of the snapshot's segments, in the order in which the snapshot lists them. Absent if the keys are
   * in the snapshot file itself.
   */
  readonly segments?: readonly number[] | undefined;
  readonly upgrade?: UpgradeStart | undefined;
}

/** The first start of a release that supports a higher cluster version than the files have. */
export interface UpgradeStart {
  readonly toVersion: number;
  /** By the member's wall clock. */
  readonly sinceMs: number;
}

/** The state file of a running server. Calls of `save` must not overlap. */
export class StateFile {
  readonly path: string;
  readonly #fs: FileSystem;
  readonly #onSaved: (state: StateFileContent) => Promise<void>;
  #current: StateFileContent;
  #isSaving = false;

  constructor(
    fs: FileSystem,
    path: string,
    current: StateFileContent,
    onSaved: (state: StateFileContent) => Promise<void> = async () => {},
  ) {
    this.#onSaved = onSaved;
    this.path = path;
    this.#fs = fs;
    this.#current = current;
  }

  /** What the file holds. */
  get current(): StateFileContent {
    return this.#current;
  }

  /** Whether a save is in progress, so that the file on disk may differ from `current`. */
  get isSaving(): boolean {
    return this.#isSaving;
  }

  /** Rewrites the state file with `changes` applied, and resolves when it is durable. */
  async save(changes: Partial<StateFileContent>, syncNamed?: SyncReferencedFilesCallback): Promise<void> {
    assert(!this.#isSaving, "one save at a time, and none after one that failed (rules P1, P5)");
    const next = { ...this.#current, ...changes };
    this.#isSaving = true;
    await replaceFile(this.#fs, this.path, encodeStateFile(next), syncNamed);
    await this.#onSaved(next);
    this.#current = next;
    this.#isSaving = false;
  }
}

/** Writes the copy of the state file, and ignores disk errors. */
export async function writeCopyOfStateFile(
  fs: FileSystem,
  directory: string,
  state: StateFileContent,
): Promise<void> {
  await fs.writeFile(`${directory}/${STATE_COPY_FILE}`, encodeStateFile(state)).catch(nullIfRaftKvError);
}

/**
 * Writes the copy of the state file during a start or a repair. If the log has lost its end, also syncs the copy, because
 * only the state file and the copy record that loss (recovery/forgotten-abstention.ts). The caller must sync the
 * directory. Rejects only if the sync fails.
 */
export async function writeCopyOfStateFileAtStartup(
  fs: FileSystem,
  directory: string,
  state: StateFileContent,
): Promise<void> {
  await writeCopyOfStateFile(fs, directory, state);
  const path = `${directory}/${STATE_COPY_FILE}`;
  if (state.hardState.hasLostEnd === true && fs.exists(path)) await fs.syncFile(path);
}

/** Reads the copy of the state file. Resolves to null if it is missing or damaged, and rejects on an I/O error. */
export async function readCopyOfStateFile(
  fs: FileSystem,
  directory: string,
): Promise<StateFileContent | null> {
  const bytes = (await fs.readFile(`${directory}/${STATE_COPY_FILE}`)) ?? new Uint8Array();
  const copy = await tryRead(async () => decodeStateFile(STATE_COPY_FILE, bytes));
  return copy.kind === "intact" ? copy.value : null;
}

/**
 * Returns whether the state file is outdated: its `copy` has a later incarnation or term, or a vote that the state file
 * lacks.
 */
export function isStateOlderThanItsCopy(state: StateFileContent, copy: StateFileContent | null): boolean {
  return copy !== null && (compareStateWithCopy(state, copy) ?? 0) < 0;
}

/**
 * Compares by incarnation, term and vote. The result is negative if the state file is older than `copy`, and null if
 * the two belong to different members or clusters.
 */
export function compareStateWithCopy(
  { identity, hardState }: StateFileContent,
  copy: StateFileContent,
): number | null {
  if (copy.identity.clusterId !== identity.clusterId || copy.identity.serverId !== identity.serverId)
    return null;
  return (
    (identity.incarnation ?? 0) - (copy.identity.incarnation ?? 0) ||
    hardState.currentTerm - copy.hardState.currentTerm ||
    Number(hardState.votedFor !== null) - Number(copy.hardState.votedFor !== null)
  );
}

export function encodeStateFile({
  identity,
  hardState,
  snapshot,
  log,
  raisedAt,
  segments,
  upgrade,
}: StateFileContent): Uint8Array {
  const format = fileFormatForClusterVersion(clusterVersionAt(raisedAt));
  const raised = raisedAt?.length === 1 ? raisedAt[0] : raisedAt;
  const fields = { format, identity, hardState, snapshot, log, raisedAt: raised, segments, upgrade };
  return Buffer.from(`${JSON.stringify({ ...fields, checksum: checksumOf(fields) }, null, 2)}\n`);
}

/** Decodes a state file. Throws RaftKvError "corruption", or "failedPrecondition" for an unsupported format. */
export function decodeStateFile(path: string, bytes: Uint8Array): StateFileContent {
  if (bytes.length === 0) throw corruptFileError(path, 0, "the file is empty");
  const { checksum, ...fields } = parseStateFileJson(path, bytes);
  const { format } = fields;
  if (
    Number.isInteger(format) &&
    (format < CLUSTER_V1_FILE_FORMAT || format > NEWEST_FILE_FORMAT) &&
    !isOnlyFormatFieldDamaged(fields, checksum)
  )
    throw wrongFormatError(path, format, NEWEST_FILE_FORMAT);
  if (checksum !== checksumOf(fields)) throw corruptFileError(path, null, "the checksum does not match");
  const { identity, hardState, snapshot, log, raisedAt, segments, upgrade } = fields;
  return {
    identity,
    hardState,
    snapshot,
    log,
    ...(raisedAt === undefined ? {} : { raisedAt: [raisedAt].flat() }),
    ...(segments === undefined ? {} : { segments }),
    ...(upgrade === undefined ? {} : { upgrade }),
  };
}

/** Decodes a state file, or returns null if it is damaged. Throws RaftKvError for an unsupported format. */
export function decodeStateFileOrNull(path: string, bytes: Uint8Array): StateFileContent | null {
  try {
    return decodeStateFile(path, bytes);
  } catch (error) {
    if (isCorruptionError(error)) return null;
    throw error;
  }
}

/**
 * Returns the identities of all servers that have a state file in the directory. Needs no lock, because state files are
 * replaced atomically. Rejects with RaftKvError "corruption" for a damaged file, and "failedPrecondition" for an
 * unsupported format or a wrong server id.
 */
export async function readIdentities(fs: FileSystem, stateDir: string): Promise<readonly ServerIdentity[]> {
  const identities: ServerIdentity[] = [];
  for (const name of (await fs.listDirectory(stateDir)) ?? []) {
    const serverId = serverIdOfStateFile(name);
    if (serverId === null) continue;
    const path = serverPaths(stateDir, serverId).stateFile;
    const bytes = await fs.readFile(path);
    if (bytes === null) continue;
    const { identity } = decodeFormat1State(path, bytes) ?? decodeStateFile(path, bytes);
    if (identity.serverId !== serverId) {
      throw unusableFileError(path, `belongs to server ${identity.serverId}, not to server ${serverId}`);
    }
    identities.push(identity);
  }
  return identities;
}

/** The raw fields of a state file. They must not be trusted until the checksum is verified. */
interface StateFileFields extends Omit<StateFileContent, "raisedAt"> {
  readonly raisedAt?: LogIndex | ClusterUpgradeIndexes;
  readonly format: number;
  readonly checksum: string;
}

function parseStateFileJson(path: string, bytes: Uint8Array): StateFileFields {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return { ...JSON.parse(text) };
  } catch {
    throw corruptFileError(path, null, "the file is not JSON");
  }
}

/**
 * Returns whether the checksum matches once the field `format` is replaced with one of the supported formats. If so,
 * the file's unsupported format number comes from damage, not from another release.
 */
function isOnlyFormatFieldDamaged(fields: object, checksum: string): boolean {
  for (let format = CLUSTER_V1_FILE_FORMAT; format <= NEWEST_FILE_FORMAT; format++)
    if (checksum === checksumOf({ ...fields, format })) return true;
  return false;
}

function checksumOf(fields: object): string {
  return checksumText(crc32(JSON.stringify(fields)));
}

/** Returns the highest cluster version in a server's files, or null if its state file is missing or damaged. Needs no lock. */
export async function readClusterVersion(
  fs: FileSystem,
  stateDir: string,
  serverId: number,
): Promise<number | null> {
  const path = serverPaths(stateDir, serverId).stateFile;
  const bytes = await fs.readFile(path);
  const content = bytes && decodeStateFileOrNull(path, bytes);
  return content && clusterVersionAt(content.raisedAt);
}
