/** Small logs and identities for the storage tests. */
import { RaftKvError } from "../../../src/base/errors.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { initialConfiguration, type Configuration } from "../../../src/engine/raft/configuration.ts";
import type { LogWrite, PendingDiskWrites } from "../../../src/engine/raft/batch.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import type { HardState } from "../../../src/engine/raft/hard-state.ts";
import type { FileSystem } from "../../../src/engine/storage/fs/file-system.ts";
import { MemoryDisk, type MemoryFileSystem } from "../../../src/sim/world/memory-file-system.ts";
import { LogRecordEncoder, type LogRecord } from "../../../src/engine/storage/log/log-record.ts";
import type { LogOptions } from "../../../src/engine/storage/log/disk-log.ts";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import type { ServerIdentity } from "../../../src/engine/storage/identity.ts";
import type { SnapshotInfo } from "../../../src/engine/storage/snapshot/snapshot-stream.ts";

export const MEMBERS = initialConfiguration([0, 1, 2]);

export const IDENTITY: ServerIdentity = { clusterId: "cluster-a", serverId: 1, members: MEMBERS };

/** Members with explicit addresses and a learner. */
export const SPREAD: Configuration = [
  { id: 0, address: "10.0.0.1:9001", voter: true },
  { id: 1, address: "", voter: true },
  { id: 7, address: "[2001:db8::7]:9008", voter: false },
];

/** Returns an entry that sets one key. */
export function put(
  index: number,
  term: number,
  key: string,
  value: string,
  ids: Partial<WriteIds> = {},
): Entry {
  return entryOf(index, term, { kind: "put", key, value, request: null, routed: null, ...ids });
}

function entryOf(index: number, term: number, command: Command): Entry {
  return { index, term, payload: { kind: "command", command: encodeCommand(command) } };
}

/** Returns an entry that sets many keys. */
export function putMany(
  index: number,
  term: number,
  writes: readonly (readonly [key: string, value: string])[],
  ids: Partial<WriteIds> = {},
): Entry {
  const pairs = writes.map(([key, value]) => ({ key, value }));
  return entryOf(index, term, { kind: "putMany", writes: pairs, request: null, routed: null, ...ids });
}

type WriteIds = Pick<Command, "request" | "routed">;

export function configuration(index: number, term: number, members: Configuration): Entry {
  return { index, term, payload: { kind: "configuration", configuration: members } };
}

export function noop(index: number, term: number): Entry {
  return { index, term, payload: { kind: "noop" } };
}

/** Returns `count` puts with consecutive indexes. */
export function puts(first: number, count: number, term: number, valueLength = 8): Entry[] {
  return Array.from({ length: count }, (_, at) => {
    const index = first + at;
    const request = index % 2 === 0 ? { clientId: 7, requestId: index } : null;
    return put(index, term, `k${index}`, `${term}`.padEnd(valueLength, "v"), { request });
  });
}

export function append(...entries: readonly Entry[]): LogWrite {
  return { kind: "append", entries };
}

export function truncate(from: number): LogWrite {
  return { kind: "truncate", from };
}

export function group(hardState: HardState | null, ...writes: readonly LogWrite[]): PendingDiskWrites {
  return { hardState, writes };
}

export function term(currentTerm: number, votedFor: number | null = null): HardState {
  return { currentTerm, votedFor, abstainsUntil: null };
}

export function compact(index: number, term: number, through = index): LogWrite {
  return { kind: "compact", snapshot: { index, term }, through };
}

export function install({ position }: SnapshotInfo): LogWrite {
  return { kind: "install", snapshot: position };
}

/** Creates a server that persists the groups and stops. */
export async function writeServer(
  fs: FileSystem,
  stateDir: string,
  groups: readonly PendingDiskWrites[],
  options: LogOptions = {},
): Promise<void> {
  await createServerStorage(fs, stateDir, IDENTITY);
  const { storage } = await openServerStorage(fs, stateDir, IDENTITY.serverId, options);
  for (const persist of groups) await storage.persist(persist);
  await storage.close();
}

/** Returns the files of a server that was killed after it had persisted the groups. */
export async function killedServer(
  groups: readonly PendingDiskWrites[],
  options: LogOptions = {},
  disk = new MemoryDisk(),
): Promise<MemoryFileSystem> {
  const mount = disk.mount();
  await createServerStorage(mount, "raft_state", IDENTITY);
  const { storage } = await openServerStorage(mount, "raft_state", IDENTITY.serverId, options);
  for (const persist of groups) await storage.persist(persist);
  disk.killProcess(mount);
  return disk.mount();
}

/** Starts and stops a server, and returns what it found in its files. */
export async function readServer(fs: FileSystem, stateDir: string, options: LogOptions = {}) {
  const { storage, recovered } = await openServerStorage(fs, stateDir, IDENTITY.serverId, options);
  await storage.close();
  return recovered;
}

/** Returns the RaftKvError that the promise rejects with. Throws if it resolves or rejects with another error. */
export async function refusal(promise: Promise<unknown>): Promise<RaftKvError> {
  const outcome = await promise.then(
    () => "it succeeded",
    (error: unknown) => error,
  );
  if (outcome instanceof RaftKvError) return outcome;
  throw outcome instanceof Error ? outcome : new Error(String(outcome));
}

/** Returns the content of every file in the directory, for comparisons. */
export async function contents(fs: FileSystem, directory: string): Promise<Record<string, string>> {
  const all: Record<string, string> = {};
  for (const name of (await fs.listDirectory(directory)) ?? []) {
    const path = `${directory}/${name}`;
    const isDirectory = /^server_[0-9]+$/.test(name);
    if (isDirectory) Object.assign(all, await contents(fs, path));
    else all[path] = Buffer.from((await fs.readFile(path)) ?? []).toString("latin1");
  }
  return all;
}

/** Returns the record as a log file has it. */
export function encodeLogRecord(record: LogRecord): Buffer {
  const records = new LogRecordEncoder();
  records.add(record);
  return records.bytes;
}
