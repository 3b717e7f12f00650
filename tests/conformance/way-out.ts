/** A snapshot of RaftKV passes the checks of etcd's tools, and etcd starts from it with the same data and logins. */
import { deepStrictEqual, match, rejects } from "node:assert";
import { join } from "node:path";
import { $ } from "bun";
import { bytes, EtcdApi, prefix, type CallSettings } from "./any-etcd/etcd-api.ts";
import { EXECUTABLE, TOOLS } from "../harness/programs.ts";
import { Deployment } from "../harness/deployment.ts";
import { reportCase } from "./cases.ts";

const PASSWORDS = { root: "secret", ann: "ä\0".repeat(24) };
const LEASES = ["7", "9007199254740993"];
const EVERY_KEY = { key: bytes("\0"), range_end: bytes("\0") };
/** Enough for three levels of pages. */
const KEYS = 16_000;

/** Resolves to the compacted revision. */
async function fill(api: EtcdApi): Promise<number> {
  for (let first = 0; first < KEYS; first += 100) {
    const keys = Array.from({ length: 100 }, (_, n) => bytes(`many/${((first + n) * 7919) % KEYS}`));
    await api.call("KV/Txn", {
      success: keys.map((key) => ({ request_put: { key, value: Buffer.alloc(4000, key) } })),
    });
  }
  for (const ID of LEASES) {
    await api.call("Lease/LeaseGrant", { ID, TTL: 900 });
    await api.put(`leased/${ID}`, "", { lease: ID });
  }
  await api.put("a", "1");
  await api.put("gone", "1");
  const compacted = await api.delete("gone");
  await api.put("a", "2");
  await api.put("k".repeat(4000), "v".repeat(1_000_000));
  await api.call("KV/DeleteRange", prefix("many/100"));
  await api.put("gone", "again");
  await api.call("KV/Compact", { revision: compacted });
  await api.call("Auth/RoleAdd", { name: "reader" });
  await api.call("Auth/RoleGrantPermission", { name: "reader", perm: { permType: "READ", ...prefix("a") } });
  for (const [name, password] of Object.entries(PASSWORDS)) {
    await api.call("Auth/UserAdd", { name, password });
    await api.call("Auth/UserGrantRole", { user: name, role: name === "root" ? "root" : "reader" });
  }
  await api.call("Auth/UserAdd", { name: "long", password: "x".repeat(73) });
  await api.call("Auth/AuthEnable");
  return compacted;
}

async function login(api: EtcdApi, name: string, password: string): Promise<CallSettings> {
  return { metadata: { token: (await api.call("Auth/Authenticate", { name, password })).token } };
}

/** Resolves to everything that a client can see. */
async function contentOf(api: EtcdApi, compacted: number): Promise<unknown> {
  const [root, ann] = [await login(api, "root", PASSWORDS.root), await login(api, "ann", PASSWORDS.ann)];
  const seen = async (method: string, request: object, as = root): Promise<unknown> => {
    const { header: _, ...rest } = await api.call(method, request, as);
    return rest;
  };
  await rejects(seen("KV/Range", { key: bytes("a"), revision: compacted - 1 }), /compacted/);
  await rejects(seen("KV/Range", { key: bytes("b") }, ann), /permission denied/);
  const { header } = await api.call("KV/Range", { key: bytes("a") }, ann);
  const watch = api.watch(root.metadata);
  await watch.create("\0", { ...EVERY_KEY, start_revision: compacted });
  const events = await watch.events(5);
  watch.cancel();
  const leases = LEASES.map((ID) => api.call("Lease/LeaseTimeToLive", { ID, keys: true }, root));
  return [
    header.revision,
    events.slice(0, 5),
    await seen("KV/Range", EVERY_KEY),
    await seen("KV/Range", { key: bytes("a"), range_end: bytes("many/101"), revision: compacted }),
    (await Promise.all(leases)).map(({ grantedTTL, keys }) => [grantedTTL, keys]),
    await seen("Auth/UserList", {}),
    await seen("Auth/UserGet", { name: "ann" }),
    await seen("Auth/RoleGet", { role: "reader" }),
  ];
}

/** Makes the directories of these members with etcdutl, and starts them. */
async function startRestored(
  tools: string,
  file: string,
  members: Deployment,
  all: readonly number[],
): Promise<void> {
  for (const n of all) {
    const flags = [
      `--initial-cluster=${members.peers(all)}`,
      `--initial-advertise-peer-urls=${members.peerUrl(n)}`,
    ];
    await $`${tools}/etcdutl snapshot restore ${file} --name=m${n} --data-dir=m${n}.etcd ${flags}`
      .cwd(members.directory)
      .quiet();
  }
  await members.bootstrap(all);
}

/** Follows a runbook of etcd with members of RaftKV, which also keep the password that etcd cannot check. Resolves as contentOf. */
async function restoredAsRaftKv(tools: string, file: string, compacted: number): Promise<unknown> {
  await using members = await Deployment.create({ style: "etcd" });
  await startRestored(tools, file, members, [0, 1, 2]);
  const api = new EtcdApi(members.clientAddress(2));
  try {
    await login(api, "long", "x".repeat(73));
    return await contentOf(api, compacted);
  } finally {
    api.close();
  }
}

/** `tools` is a directory with etcd and etcdutl of one release. */
async function leaveForEtcd(tools: string): Promise<void> {
  await using ours = await Deployment.create({ style: "etcd" });
  await using theirs = await Deployment.create({ style: "etcd", program: join(tools, "etcd") });
  const member = await ours.start(0);
  const [raftkv, etcd] = [new EtcdApi(ours.clientAddress(0)), new EtcdApi(theirs.clientAddress(0))];
  try {
    const compacted = await fill(raftkv);
    const file = join(theirs.directory, "backup");
    await $`${TOOLS}/etcdctl --endpoints=${ours.clientUrl(0)} --user=root:secret snapshot save ${file}`.quiet();
    match(member.output(), /need a new password.*"users":\["long"\]/);
    match(await $`${EXECUTABLE} inspect ${file}`.text(), /not damaged\n.*need a new password.*\["long"\]/);
    match(await $`${TOOLS}/bbolt check ${file}`.text(), /^OK/);
    const status = await $`${tools}/etcdutl snapshot status -w json ${file}`.quiet().json();
    deepStrictEqual(status.revision, compacted + 4);
    await startRestored(tools, file, theirs, [0]);
    const content = await contentOf(raftkv, compacted);
    deepStrictEqual(await contentOf(etcd, compacted), content);
    deepStrictEqual(await restoredAsRaftKv(tools, file, compacted), content);

    await rejects(login(etcd, "long", "x".repeat(73)), /authentication failed/);
    const root = await login(etcd, "root", PASSWORDS.root);
    // bbolt now splits, merges and frees pages that it did not write.
    const { header } = await etcd.call("KV/DeleteRange", prefix("many/"), root);
    await etcd.call("KV/Compact", { revision: header.revision, physical: true }, root);
    await etcd.call("Auth/UserChangePassword", { name: "long", password: "short" }, root);
    await login(etcd, "long", "short");
    await $`${TOOLS}/etcdctl --endpoints=${theirs.clientUrl(0)} --user=root:secret snapshot save ${file}`.quiet();
    match(await $`${TOOLS}/bbolt check ${file}`.text(), /^OK/);
  } finally {
    raftkv.close();
    etcd.close();
  }
}

/** Set ETCD_TOOLS to a directory with etcd and etcdutl to test another release. */
export function testWayOut(): Promise<void> {
  return reportCase("etcd starts from a snapshot of RaftKV", () =>
    leaveForEtcd(process.env["ETCD_TOOLS"] ?? TOOLS),
  );
}
