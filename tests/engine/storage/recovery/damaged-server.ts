/** A small server whose files the tests damage, and checks of what the next start does. */
import { expect } from "bun:test";

import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { RECORD_TERMINATOR } from "../../../../src/engine/storage/log/log-record.ts";
import { logFileName } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import {
  append,
  compact,
  contents,
  group,
  IDENTITY,
  noop,
  puts,
  readServer,
  refusal,
  term,
} from "../sample-log.ts";
import { prepareSnapshot } from "../sample-snapshot.ts";

export const STATE = "raft_state/server_1.json";
export const DIRECTORY = "raft_state/server_1";
export const OPTIONS = { maxLogFileBytes: 300 };
export const ENTRIES = [noop(1, 1), ...puts(2, 6, 1, 60), ...puts(8, 3, 2, 60)];
/** The segments of the log: entries 1 to 4, 5 to 7 and 8 to 10. */
export const FIRST = `${DIRECTORY}/${logFileName(1)}`;
export const MIDDLE = `${DIRECTORY}/${logFileName(5)}`;
export const LAST = `${DIRECTORY}/${logFileName(8)}`;
/** The snapshot covers entries 1 to 3, which are also still in the log. */
export const SNAPSHOT = `${DIRECTORY}/snapshot-3.jsonl`;

/** Returns the files of a server that was killed after it had written a snapshot, and ENTRIES up to `lastIndex`. */
export async function server(lastIndex: 9 | 10 = 10): Promise<FileSystem> {
  const disk = new MemoryDisk();
  const mount = disk.mount();
  await createServerStorage(mount, "raft_state", IDENTITY);
  const { storage } = await openServerStorage(mount, "raft_state", 1, OPTIONS);
  await storage.persist(group(term(1), append(...ENTRIES.slice(0, 7))));
  await prepareSnapshot(storage, { index: 3, term: 1 }, ENTRIES);
  await storage.persist(group(null, compact(3, 1, 0)));
  await storage.persist(group(term(2), append(...ENTRIES.slice(7, 9))));
  if (lastIndex === 10) await storage.persist(group(null, append(...ENTRIES.slice(9))));
  disk.killProcess(mount);
  const fs = disk.mount();
  const names = (await fs.listDirectory(DIRECTORY)) ?? [];
  expect(names.map((name) => `${DIRECTORY}/${name}`)).toEqual([
    `${DIRECTORY}/lock`,
    FIRST,
    MIDDLE,
    LAST,
    SNAPSHOT,
    `${DIRECTORY}/state-copy.json`,
    `${DIRECTORY}/synced-end`,
  ]);
  return fs;
}

/** Returns the server with one file changed; null deletes it. */
export async function serverWith(
  path: string,
  change: (bytes: Buffer) => Uint8Array | string | null,
): Promise<FileSystem> {
  const fs = await server();
  const changed = change(await read(fs, path));
  if (changed === null) await fs.removeFile(path);
  else await fs.writeFile(path, Buffer.from(changed));
  return fs;
}

export async function read(fs: FileSystem, path: string): Promise<Buffer> {
  return Buffer.from((await fs.readFile(path)) ?? []);
}

/** Returns where the record with that number starts in a log file, in bytes; the header is number 0. */
export function recordStart(bytes: Buffer, record: number): number {
  let start = 0;
  for (let at = 0; at < record; at++) start = bytes.indexOf(at === 0 ? "\n" : RECORD_TERMINATOR, start) + 1;
  return start;
}

export const cutAt = (length: number) => (bytes: Buffer) => bytes.subarray(0, length);
export const flip =
  (at: number, mask = 1) =>
  (bytes: Buffer) =>
    bytes.fill((bytes[at] ?? 0) ^ mask, at, at + 1);

/** Expects a start to change nothing and to fail with this code, and a message of one line that contains the words. */
export async function expectRefused(
  fs: FileSystem,
  code: string,
  ...words: readonly string[]
): Promise<void> {
  const before = await contents(fs, "raft_state");
  const error = await refusal(readServer(fs, "raft_state", OPTIONS));
  expect([error.code, error.message]).toEqual([code, error.message]);
  for (const word of words) expect(error.message).toContain(word);
  expect(error.message).not.toContain("\n");
  expect(await contents(fs, "raft_state")).toEqual(before);
}

/** Expects a start to make one repair and find the first `kept` entries, and the next start to make no repair. */
export async function expectRepaired(
  fs: FileSystem,
  kept: number,
  ...words: readonly string[]
): Promise<void> {
  const found = await readServer(fs, "raft_state", OPTIONS);
  expect(found.log.entries).toEqual(ENTRIES.slice(0, kept));
  expect(found.descriptionsOfRepairs).toHaveLength(1);
  for (const word of words) expect(found.descriptionsOfRepairs[0]).toContain(word);
  const again = await readServer(fs, "raft_state", OPTIONS);
  expect(again).toEqual({ ...found, descriptionsOfRepairs: [] });
}
