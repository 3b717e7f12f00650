import { expect, test } from "bun:test";
import { INITIAL_HARD_STATE } from "../../../src/engine/raft/hard-state.ts";
import type { FileSystem } from "../../../src/engine/storage/fs/file-system.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { encodeStateFile, readIdentities } from "../../../src/engine/storage/state-file.ts";
import { MEMBERS } from "./sample-log.ts";
import type { ServerIdentity } from "../../../src/engine/storage/identity.ts";

const STATE_DIR = "/state";

async function directory(): Promise<FileSystem> {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory(STATE_DIR);
  return fs;
}

function identityOf(serverId: number, clusterId = "a"): ServerIdentity {
  return { clusterId, serverId, members: MEMBERS };
}

async function write(fs: FileSystem, name: string, identity: ServerIdentity): Promise<void> {
  const content = encodeStateFile({
    identity,
    hardState: INITIAL_HARD_STATE,
    snapshot: null,
    log: [],
  });
  await fs.writeFile(`${STATE_DIR}/${name}`, content);
}

test("there are no identities in a missing directory or one without servers", async () => {
  expect(await readIdentities(new MemoryDisk().mount(), STATE_DIR)).toEqual([]);
  expect(await readIdentities(await directory(), STATE_DIR)).toEqual([]);
});

test("the identities of all state files are read, also of different clusters; other files are ignored", async () => {
  const fs = await directory();
  await write(fs, "server_0.json", identityOf(0));
  await write(fs, "server_2.json", identityOf(2, "b"));
  await fs.makeDirectory(`${STATE_DIR}/server_1`);
  await fs.makeDirectory(`${STATE_DIR}/server_1.replaced-2026-01-01T00-00-00.000Z`);
  for (const name of [
    "server_1.json.tmp",
    "server_01.json",
    "server_x.json",
    "server_1.json.bak",
    "cluster.json",
  ]) {
    await fs.writeFile(`${STATE_DIR}/${name}`, Buffer.from("garbage"));
  }
  expect(await readIdentities(fs, STATE_DIR)).toEqual([identityOf(0), identityOf(2, "b")]);
});

test("P10: a state file with the name of another server is refused", async () => {
  const fs = await directory();
  await write(fs, "server_0.json", identityOf(1));
  await expect(readIdentities(fs, STATE_DIR)).rejects.toMatchObject({
    code: "failedPrecondition",
    message: `${STATE_DIR}/server_0.json: belongs to server 1, not to server 0`,
  });
});

test("P7: a state file that is empty or garbage is an error", async () => {
  for (const content of ["", "garbage", "{}"]) {
    const fs = await directory();
    await write(fs, "server_0.json", identityOf(0));
    await fs.writeFile(`${STATE_DIR}/server_1.json`, Buffer.from(content));
    const error = { code: "corruption", message: expect.stringContaining("server_1.json") };
    await expect(readIdentities(fs, STATE_DIR)).rejects.toMatchObject(error);
  }
});

test("a server that is erased while the directory is read is left out", async () => {
  const fs = await directory();
  fs.listDirectory = async () => ["server_0.json"];
  expect(await readIdentities(fs, STATE_DIR)).toEqual([]);
});
