import { expect, test } from "bun:test";
import type { AuthState } from "../../../src/engine/kv/auth/auth-state.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { loadLatestUsers, loadSavedUsers, saveUsers } from "../../../src/engine/storage/users-file.ts";
import { authDigest } from "../../../src/sim/checks/state-digest.ts";
import { authCommand } from "../kv/auth/auth-arbitrary.ts";
import { machineAfter } from "../kv/machines.ts";

/** Returns the users and roles after so many changes. */
function usersAfter(changes: number): AuthState {
  const roles = [..."\xffabcd"].slice(0, changes);
  return machineAfter(roles.map((role) => authCommand({ kind: "addRole", role }))).auth;
}

const server = (serverId: number, clusterId = "new") => ({ clusterId, serverId });

test("the next cluster gets the latest users and roles, whichever server has saved them", async () => {
  const fs = new MemoryDisk().mount();
  expect((await loadLatestUsers(fs, "/missing")).hasNeverChanged).toBe(true);
  await fs.makeDirectory("/state");
  await saveUsers(fs, "/state", server(0), usersAfter(1));
  await saveUsers(fs, "/state", server(1), usersAfter(3));
  await saveUsers(fs, "/state", server(12, "old"), usersAfter(2));
  expect(authDigest(await loadLatestUsers(fs, "/state"))).toBe(authDigest(usersAfter(3)));
});

test("a server does not use what it has saved in another cluster", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  await saveUsers(fs, "/state", server(0, "old"), usersAfter(3));
  expect((await loadSavedUsers(fs, "/state", server(0))).hasNeverChanged).toBe(true);
  expect(authDigest(await loadSavedUsers(fs, "/state", server(0, "old")))).toBe(authDigest(usersAfter(3)));
});

test("a new server begins with what the others in its directory have saved in the same cluster", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  await saveUsers(fs, "/state", server(0), usersAfter(2));
  await saveUsers(fs, "/state", server(1, "old"), usersAfter(3));
  expect(authDigest(await loadSavedUsers(fs, "/state", server(2)))).toBe(authDigest(usersAfter(2)));
  expect(authDigest(await loadSavedUsers(fs, "/state", server(1)))).toBe(authDigest(usersAfter(2)));
});

test("a damaged file is named, and never used", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  await saveUsers(fs, "/state", server(0), usersAfter(2));
  const path = "/state/users_0.jsonl";
  const bytes = Buffer.from((await fs.readFile(path)) ?? []);
  for (const damaged of [Buffer.of(), bytes.subarray(0, -2), Buffer.from(`${bytes}`.replace('"a"', '"b"'))]) {
    await fs.writeFile(path, damaged);
    const damage = { code: "corruption", message: expect.stringContaining(`${path} is damaged`) };
    await expect(loadLatestUsers(fs, "/state")).rejects.toMatchObject(damage);
    await expect(loadSavedUsers(fs, "/state", server(0))).rejects.toMatchObject(damage);
  }
});

test("a server uses its own file even if another one is later, and files with other names do not count", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  await fs.writeFile("/state/users_2.jsonl.tmp", Buffer.of());
  for (const id of [0, 1]) await saveUsers(fs, "/state", server(id), usersAfter(id + 1));
  expect((await loadSavedUsers(fs, "/state", server(0))).roles.size).toBe(1);
  expect((await loadLatestUsers(fs, "/state")).roles.size).toBe(2);
});

test("of two files with the same revision, the first one counts", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  for (const [id, role] of ["first", "second"].entries()) {
    await saveUsers(
      fs,
      "/state",
      server(id, role),
      machineAfter([authCommand({ kind: "addRole", role })]).auth,
    );
  }
  expect([...(await loadLatestUsers(fs, "/state")).roles.keys()]).toEqual(["first"]);
});
