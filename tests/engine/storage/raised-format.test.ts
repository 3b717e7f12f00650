import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import type { Storage } from "../../../src/engine/storage/storage.ts";
import { machineAfter, sectionsOf } from "../kv/machines.ts";
import {
  append,
  compact,
  group,
  IDENTITY,
  install,
  MEMBERS,
  noop,
  put,
  term,
  truncate,
} from "./sample-log.ts";

function raising(version: number): Command {
  return { kind: "clusterInfo", change: { kind: "version", version }, request: null, routed: null };
}

function raisingAt(index: number, version: number = 2): Entry {
  return { index, term: 1, payload: { kind: "command", command: encodeCommand(raising(version)) } };
}

async function newServer(): Promise<{ readonly storage: Storage; readonly format: () => Promise<number> }> {
  const fs = new MemoryDisk().mount();
  await createServerStorage(fs, "state", IDENTITY, { hardState: term(2) });
  const { storage } = await openServerStorage(fs, "state", IDENTITY.serverId);
  const format = async (): Promise<number> =>
    JSON.parse(Buffer.from((await fs.readFile("state/server_1.json")) ?? []).toString()).format;
  return { storage, format };
}

/** Resolves to the text of the snapshot. */
async function installSnapshot(follower: Storage, version: number): Promise<string> {
  const { storage } = await newServer();
  await storage.persist(group(null, append(raisingAt(1, version))));
  const writer = await storage.prepareSnapshot({ index: 1, term: 1 }, MEMBERS);
  for (const section of sectionsOf(machineAfter([raising(version)]))) await writer.append(section);
  await writer.finish();
  await storage.persist(group(null, compact(1, 1)));
  const source = requireDefined(await storage.openSnapshot(), "there is a snapshot");
  const bytes = await source.read(0, source.info.totalBytes);
  const incoming = await follower.receiveSnapshot(source.info);
  await incoming.append(bytes);
  await incoming.finish();
  await follower.persist(group(null, install(source.info)));
  return Buffer.from(bytes).toString();
}

test("V3: the state file has format 5 just while the log has an entry that raises the version", async () => {
  const { storage, format } = await newServer();
  const formats: number[] = [];
  for (const writes of [
    [append(put(1, 1, "a", '{"kind":"version","version":2}'))],
    [append(noop(2, 1), raisingAt(3), raisingAt(4))],
    [truncate(4), append(noop(4, 2))],
    [truncate(3), append(noop(3, 2))],
  ]) {
    await storage.persist(group(null, ...writes));
    formats.push(await format());
  }
  expect(formats).toEqual([4, 5, 5, 4]);
});

test("V3: a long entry raises the format by its change, and not by its value", async () => {
  const { storage, format } = await newServer();
  await storage.persist(group(null, append(put(1, 1, "a", '{"kind":"version","version":2}'.repeat(100)))));
  expect(await format()).toBe(4);
  const command = encodeCommand({ ...raising(2), author: "a".repeat(2000) });
  await storage.persist(group(null, append({ index: 2, term: 1, payload: { kind: "command", command } })));
  expect(await format()).toBe(5);
});

test("V3: the format follows the version up and down, in one step or in two", async () => {
  const { storage, format } = await newServer();
  const formats: number[] = [];
  for (const writes of [
    [append(raisingAt(1, 3))],
    [truncate(1), append(raisingAt(1, 2))],
    [append(noop(2, 1), raisingAt(3, 3))],
    [truncate(3), append(noop(3, 2))],
  ]) {
    await storage.persist(group(null, ...writes));
    formats.push(await format());
  }
  expect(formats).toEqual([6, 5, 6, 5]);
});

test.each([
  [2, 5],
  [3, 6],
])(
  "V3: a snapshot of version %d has format %d, and so has the server that installs it",
  async (version, expected) => {
    const { storage, format } = await newServer();
    expect(await installSnapshot(storage, version)).toContain(`{"format":${expected},`);
    await storage.persist(group(null, append(noop(2, 1))));
    expect(await format()).toBe(expected);
  },
);

test("V4: a snapshot of a later version is refused", async () => {
  const { storage } = await newServer();
  await expect(installSnapshot(storage, 99)).rejects.toThrow("this raftkv is too old for its cluster");
});
