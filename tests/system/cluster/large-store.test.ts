/** What an operator sees of the store on disk, at one real member: large results, the quota, and damage. */
import { expect } from "bun:test";
import { open, readdir } from "node:fs/promises";
import { join } from "node:path";
import { bytes, EtcdApi, prefix } from "../../conformance/any-etcd/etcd-api.ts";
import { raftkv } from "../../cli/raftkv-process.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const VALUE = Buffer.alloc(1_000_000, "v");
const VICTIM = Buffer.alloc(1_000_000, "w");
const FLAGS = ["--heartbeat-interval=20", "--election-timeout=100"];

longTest("results beyond 32 MiB, the quota and its recovery, and a damaged value", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  const original = await members.start(0, { flags: [...FLAGS, "--quota-backend-bytes=40500000"] });
  const api = new EtcdApi(members.clientAddress(0));
  using cleanup = new DisposableStack();
  cleanup.defer(() => api.close());
  const put = (key: string) => api.call("KV/Put", { key: bytes(key), value: VALUE });
  for (let n = 0; n < 40; n++) await put(`k${n}`);
  const success = [
    { request_range: { ...prefix("k"), count_only: true } },
    { request_range: { ...prefix("k"), keys_only: true } },
    { request_put: { key: bytes("small") } },
  ];
  expect(await api.call("KV/Txn", { success })).toMatchObject({
    responses: [{ response_range: { count: "40" } }, { response_range: { kvs: { length: 40 } } }, {}],
  });

  expect(await put("k40").catch(String)).toContain("8 etcdserver: mvcc: database space exceeded");
  const status = await api.call("Maintenance/Status");
  expect(status).toMatchObject({
    dbSizeQuota: "40500000",
    errors: [`memberID:${status.header.member_id} alarm:NOSPACE`],
  });
  const deleted = await api.call("KV/DeleteRange", { ...prefix("k"), prev_kv: true });
  expect(deleted).toMatchObject({ prev_kvs: { length: 40 } });
  await api.call("KV/Compact", { revision: deleted.header.revision });
  await api.call("Maintenance/Defragment");
  await api.call("Maintenance/Alarm", { action: "DEACTIVATE", memberID: 1, alarm: "NOSPACE" });
  for (const key of ["intact", "last"]) await put(key);
  await api.call("KV/Put", { key: bytes("victim"), value: VICTIM });
  await put("later");

  // The log still has a copy of the value: a member drops it only after five quiet seconds.
  await damageValue(join(members.directory, "m0.etcd", "server_0"), "wwww");
  const { kvs } = await api.call("KV/Range", { key: bytes("victim") });
  expect(kvs[0]?.value.equals(VICTIM)).toBe(true);
  const backup = join(members.directory, "backup");
  const download = await raftkv(["snapshot", "save", backup, "--address", members.clientAddress(0)]);
  expect(download.exitCode, download.stderr).toBe(0);
  await original.stop("SIGTERM");

  // The log of a restored member has no copy.
  const member = await members.start(1, { flags: [...FLAGS, "--restore", backup] });
  const restored = new EtcdApi(members.clientAddress(1));
  cleanup.defer(() => restored.close());
  const stateDirectory = members.dataDirectory(1);
  await damageValue(join(stateDirectory, "server_0"), "wwww");
  const get = (key: string) => restored.call("KV/Range", { key: bytes(key) });
  expect(await get("victim").catch(String)).toMatch(/15 the value of key "victim" .* no member has a copy/);
  expect(await get("intact")).toMatchObject({ count: "1" });
  member.signal("SIGTERM");
  const { code, output } = await member.ended;
  const errors = output.split("\n").filter((line) => line.includes('"error"'));
  expect([code, errors]).toEqual([0, [expect.stringContaining("victim")]]);
  expect(output).not.toMatch(/stack|bug/);

  const inspected = JSON.parse((await raftkv(["inspect", stateDirectory, "--json"])).stdout);
  expect(inspected).toMatchObject({ sound: false });
  const directory = join(stateDirectory, "server_0");
  for (const name of ["synced-end", "state-copy.json"])
    expect([name, (await raftkv(["inspect", join(directory, name)])).exitCode]).toEqual([name, 0]);
  const paths = (await readdir(directory))
    .filter((name) => name.endsWith(".values"))
    .map((name) => join(directory, name));
  const path = /[^" ]+\.values(?=: )/.exec(JSON.stringify(inspected))?.[0] ?? "";
  expect(paths).toContain(path);
  const records = await raftkv(["inspect", path]);
  expect([records.exitCode, records.stdout.match(/"key":"\w+"[^\n{]{0,200}"damaged":true/g)]).toEqual([
    1,
    [expect.stringContaining("victim")],
  ]);
  const saved = await raftkv(["salvage", join(stateDirectory, "server_0.json"), `${backup}.jsonl`, "--json"]);
  expect(JSON.parse(saved.stdout)).toMatchObject({ keys: 4, lost: ["victim"], logDamage: null });
});

/** Changes a byte of the value that begins with `start`. A member writes a value to its file only after it has answered. */
async function damageValue(directory: string, start: string): Promise<void> {
  await waitFor("a file has the value", () => tryDamageValue(directory, start));
}

async function tryDamageValue(directory: string, start: string): Promise<boolean> {
  for (const name of (await readdir(directory))
    .filter((each) => each.endsWith(".values"))
    .toSorted()
    .toReversed()) {
    await using file = await open(join(directory, name), "r+");
    const at = (await file.readFile()).indexOf(start);
    if (at === -1) continue;
    await file.write("!", at + 10);
    return true;
  }
  return false;
}
