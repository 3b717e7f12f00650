/** Reads the files of a server in format 1, decides whether it can start with them, and converts them in memory. */
import type { Entry, MemberId } from "../../raft/entry.ts";
import { LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { corruptFileError, unusableFileError } from "../refusal.ts";
import type { ServerPaths } from "../server-files.ts";
import type { SnapshotContent } from "../storage.ts";
import { convertEntry } from "./format1-entry.ts";
import { format1FilesInUse } from "./format1-names.ts";
import { Format1DuplicateFilter } from "./format1-retries.ts";
import {
  hasIncompleteHeader,
  scanFormat1LogFile,
  type Format1Entry,
  type Format1LogFile,
} from "./format1-log-file.ts";
import { readFormat1Snapshot } from "./format1-snapshot.ts";
import { decodeFormat1State, type Format1State } from "./format1-state.ts";
import { readRequiredFile, throwIfAboveCurrentTerm } from "../recovery/log-recovery.ts";

export interface LoadedFormat1Files {
  readonly stateFileContent: Format1State;
  readonly snapshot: SnapshotContent | null;
  /**
   * The entries after the snapshot, committed or not. Earlier entries cannot be converted: conversion turns duplicate
   * writes into no-ops, and it is no longer known which of those entries were duplicates.
   */
  readonly entries: readonly Entry[];
  /** Messages that tell the operator how startup changes the files, one per change. */
  readonly descriptionsOfRepairs: readonly string[];
}

interface LogFile extends Format1LogFile {
  readonly path: string;
  readonly entries: readonly Format1Entry[];
}

/** Reads the server's state file. Resolves to null if the file is missing or is not in format 1. */
export async function readFormat1State(
  fs: FileSystem,
  { stateFile }: ServerPaths,
): Promise<Format1State | null> {
  const bytes = await fs.readFile(stateFile);
  return bytes === null ? null : decodeFormat1State(stateFile, bytes);
}

/**
 * Reads the server's files and converts them in memory. Resolves to null if they are not in format 1. Rejects with the
 * same errors as `loadServerFiles`.
 */
export async function loadFormat1Files(
  fs: FileSystem,
  files: ServerPaths,
  serverId: MemberId,
): Promise<LoadedFormat1Files | null> {
  const state = await readFormat1State(fs, files);
  if (state === null) return null;
  const { stateFile, directory } = files;
  requireFileBelongsTo(stateFile, "server", state.identity.serverId, serverId);
  const names = format1FilesInUse((await fs.listDirectory(directory)) ?? []);
  const { content: snapshot, retries } =
    names.snapshot === null
      ? { content: null, retries: new Format1DuplicateFilter() }
      : await readSnapshot(fs, `${directory}/${names.snapshot}`, state);
  const logFiles = await readLogFiles(fs, directory, names.log, state);
  const entries = entriesAfter(snapshot?.info.position ?? LOG_ORIGIN, directory, logFiles, state);
  const repairs = logFiles
    .filter(({ tornBytes }) => tornBytes > 0)
    .map(
      ({ path, entriesEndOffset, tornBytes }) =>
        `${path}: byte ${entriesEndOffset}: cut off a torn write of ${tornBytes} bytes`,
    );
  repairs.push(`${directory}: converted from format 1; the release that wrote it cannot read the result`);
  return {
    stateFileContent: state,
    snapshot,
    entries: entries.map((entry) => convertEntry(entry, retries)),
    descriptionsOfRepairs: repairs,
  };
}

async function readSnapshot(
  fs: FileSystem,
  path: string,
  { identity, hardState }: Format1State,
): ReturnType<typeof readFormat1Snapshot> {
  const snapshot = await readFormat1Snapshot(fs, path);
  requireFileBelongsTo(path, "cluster", snapshot.content.clusterId, identity.clusterId);
  throwIfAboveCurrentTerm(path, snapshot.content.info.position, hardState.currentTerm);
  return snapshot;
}

async function readLogFiles(
  fs: FileSystem,
  directory: string,
  names: readonly string[],
  { identity, hardState }: Format1State,
): Promise<readonly LogFile[]> {
  const logFiles: LogFile[] = [];
  for (const name of names) {
    const path = `${directory}/${name}`;
    const bytes = await readRequiredFile(fs, path);
    const before = logFiles.at(-1);
    if (
      name === names.at(-1) &&
      before?.isSealed === false &&
      before.tornBytes === 0 &&
      hasIncompleteHeader(bytes)
    )
      break;
    const entries: Format1Entry[] = [];
    const logFile = scanFormat1LogFile(path, bytes, (entry) => entries.push(entry));
    requireFileBelongsTo(path, "cluster", logFile.header.clusterId, identity.clusterId);
    requireFileBelongsTo(path, "server", logFile.header.serverId, identity.serverId);
    throwIfAboveCurrentTerm(path, logFile.lastPosition, hardState.currentTerm);
    logFiles.push({ ...logFile, path, entries });
  }
  return logFiles;
}

/** Returns the entries after the snapshot. Throws RaftKvError "corruption" if a durable entry is missing. */
function entriesAfter(
  snapshot: LogPosition,
  directory: string,
  logFiles: readonly LogFile[],
  { installingSnapshot, knownDurableEntry }: Format1State,
): readonly Format1Entry[] {
  const [first, last] = [logFiles[0], logFiles.at(-1)];
  if (first === undefined || last === undefined)
    throw corruptFileError(directory, null, "the log is missing");
  if (last.isSealed) throw corruptFileError(last.path, null, "the log file after this one is missing");
  const base = positionBeforeFile(first);
  if (base.index > snapshot.index) {
    throw corruptFileError(
      first.path,
      null,
      `entries ${snapshot.index + 1} to ${base.index} are missing before this file`,
    );
  }
  const entries = logFiles.flatMap((logFile) => logFile.entries);
  const isInstalled = isSamePosition(snapshot, installingSnapshot);
  // To install a snapshot, format 1 emptied the old log file, created a new one that starts after the snapshot, and
  // then deleted the old one. A crash before the deletion leaves two empty files whose indexes are not consecutive.
  // That gap is harmless, because the snapshot covers it.
  if (isInstalled && entries.length === 0 && isSamePosition(snapshot, last.lastPosition)) return [];
  requireNoGap(logFiles);
  const reaches = (position: LogPosition): boolean =>
    position.index < base.index || isSamePosition(position, entries[position.index - base.index - 1] ?? base);
  if (isInstalled && !reaches(snapshot)) return [];
  const lost = [snapshot, isInstalled ? snapshot : (knownDurableEntry ?? snapshot)].find(
    (position) => !reaches(position),
  );
  if (lost === undefined) return entries.slice(snapshot.index - base.index);
  throw corruptFileError(
    last.path,
    last.entriesEndOffset,
    `the log lacks entry ${lost.index} of term ${lost.term}, which was durable`,
  );
}

function requireNoGap(logFiles: readonly LogFile[]): void {
  for (const [at, logFile] of logFiles.entries()) {
    const before = logFiles[at - 1];
    if (before === undefined || isSamePosition(before.lastPosition, positionBeforeFile(logFile))) continue;
    throw corruptFileError(
      logFile.path,
      0,
      `does not continue the log, which ends with entry ${before.lastPosition.index} of term ${before.lastPosition.term}`,
    );
  }
}

function positionBeforeFile({ header }: LogFile): LogPosition {
  return { index: header.firstIndex - 1, term: header.previousTerm };
}

function isSamePosition(left: LogPosition, right: LogPosition | null): boolean {
  return left.index === right?.index && left.term === right.term;
}

function requireFileBelongsTo(
  path: string,
  kind: string,
  found: string | number,
  expected: string | number,
): void {
  if (found !== expected)
    throw unusableFileError(path, `belongs to ${kind} ${found}, not to ${kind} ${expected}`);
}
