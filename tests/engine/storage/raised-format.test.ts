import { expect, test } from "bun:test";
import { defined } from "../../../src/base/assert.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { createServerStore, openServerStore } from "../../../src/engine/storage/server-storage.ts";
import type { Store } from "../../../src/engine/storage/storage.ts";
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

async function newServer(): Promise<{ readonly store: Store; readonly format: () => Promise<number> }> {
  const fs = new MemoryDisk().mount();
  await createServerStore(fs, "state", IDENTITY, { hardState: term(2) });
  const { store } = await openServerStore(fs, "state", IDENTITY.serverId);
  const format = async (): Promise<number> =>
    JSON.parse(Buffer.from((await fs.readFile("state/server_1.json")) ?? []).toString()).format;
  return { store, format };
}

/** Resolves to the text of the snapshot. */
async function installSnapshot(follower: Store, version: number): Promise<string> {
  const { store } = await newServer();
  await store.persist(group(null, append(raisingAt(1, version))));
  const writer = await store.prepareSnapshot({ index: 1, term: 1 }, MEMBERS);
  for (const section of sectionsOf(machineAfter([raising(version)]))) await writer.append(section);
  await writer.finish();
  await store.persist(group(null, compact(1, 1)));
  const source = defined(await store.openSnapshot(), "there is a snapshot");
  const bytes = await source.read(0, source.info.totalBytes);
  const incoming = await follower.receiveSnapshot(source.info);
  await incoming.append(bytes);
  await incoming.finish();
  await follower.persist(group(null, install(source.info)));
  return Buffer.from(bytes).toString();
}

test("V3: the state file has format 5 just while the log has an entry that raises the version", async () => {
  const { store, format } = await newServer();
  const formats: number[] = [];
  for (const writes of [
    [append(put(1, 1, "a", '{"kind":"version","version":2}'))],
    [append(noop(2, 1), raisingAt(3), raisingAt(4))],
    [truncate(4), append(noop(4, 2))],
    [truncate(3), append(noop(3, 2))],
  ]) {
    await store.persist(group(null, ...writes));
    formats.push(await format());
  }
  expect(formats).toEqual([4, 5, 5, 4]);
});

test("V3: the format follows the version up and down, in one step or in two", async () => {
  const { store, format } = await newServer();
  const formats: number[] = [];
  for (const writes of [
    [append(raisingAt(1, 3))],
    [truncate(1), append(raisingAt(1, 2))],
    [append(noop(2, 1), raisingAt(3, 3))],
    [truncate(3), append(noop(3, 2))],
  ]) {
    await store.persist(group(null, ...writes));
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
    const { store, format } = await newServer();
    expect(await installSnapshot(store, version)).toContain(`{"format":${expected},`);
    await store.persist(group(null, append(noop(2, 1))));
    expect(await format()).toBe(expected);
  },
);

test("V4: a snapshot of a later version is refused", async () => {
  const { store } = await newServer();
  await expect(installSnapshot(store, 99)).rejects.toThrow("this raftkv is too old for its cluster");
});
