/** A killed cluster of each earlier release starts with this build. The files of release 0.0 are in tests/engine/storage/releases/. */
import { $ } from "bun";
import { expect } from "bun:test";
import {
  MAX_SUPPORTED_CLUSTER_VERSION,
  MIN_SERVING_CLUSTER_VERSION,
} from "../../../src/engine/kv/cluster-version.ts";
import { Deployment } from "../../harness/deployment.ts";
import { ALL_KEYS, type GatewayAnswer } from "../../harness/gateway.ts";
import { earlierRelease } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";

const RELEASES = [
  "08cada9",
  "c2b57a4",
  "aa9af30c",
  "afa4fc6c",
  "95f98a20",
  "08ae288b",
  "fe22a866",
  "9f757db6",
];
const HAS_HISTORY = (await $`git -C ${import.meta.dir} cat-file -e 08cada9`.quiet().nothrow()).exitCode === 0;
const OPTIONS = { peers: [0, 1, 2], flags: ["--snapshot-count=20"] };
const LEASE = "7";

function insist(cluster: Deployment, n: number, path: string, body: object = {}): Promise<GatewayAnswer> {
  return waitFor(`m${n} answers ${path}`, () => cluster.call(n, path, body));
}

async function putKeys(cluster: Deployment, value: string, count: number): Promise<void> {
  for (let at = 0; at < count; at++)
    await insist(cluster, 0, "kv/put", { key: btoa(`key-${at}`), value: btoa(value) });
}

/** Reads the keys at every revision up to `revision`, the leases, the users and the roles. */
async function contentAt(cluster: Deployment, n: number, revision: number): Promise<object> {
  const read = async (path: string, body?: object): Promise<object> => {
    const { header: _, ...fields } = await insist(cluster, n, path, body);
    return fields;
  };
  const revisions = Array.from({ length: revision }, (_, at) => at + 1);
  return {
    keys: await Promise.all(revisions.map((each) => read("kv/range", { ...ALL_KEYS, revision: each }))),
    leases: await read("lease/leases"),
    user: await read("auth/user/get", { name: "alice" }),
    role: await read("auth/role/get", { role: "readers" }),
  };
}

needs("the git history", HAS_HISTORY).longTest.each(RELEASES)(
  "O1, V5: a killed cluster of %s starts whole, with one member behind and one missing",
  async (commit) => {
    const program = earlierRelease(commit);
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(OPTIONS.peers, { ...OPTIONS, program });
    await putKeys(cluster, "first", 25);
    await cluster.call(0, "auth/user/add", { name: "alice", password: "secret" });
    await cluster.call(0, "auth/role/add", { name: "readers" });
    await cluster.kill([2]);
    await putKeys(cluster, "second", 20);
    await cluster.call(0, "auth/role/grant", { name: "readers", perm: { key: btoa("key-1") } });
    await cluster.call(0, "auth/user/grant", { user: "alice", role: "readers" });
    await cluster.call(0, "lease/grant", { ID: LEASE, TTL: 3600 });
    await cluster.call(0, "kv/put", { key: btoa("leased"), lease: LEASE });
    const { header } = await cluster.call(0, "kv/deleterange", { key: btoa("key-0") });
    const revision = Number(header.revision);
    const expected = await contentAt(cluster, 0, revision);
    expect(expected).toMatchObject({ leases: { leases: [{ ID: LEASE }] }, user: { roles: ["readers"] } });
    await cluster.kill([0, 1]);

    await Promise.all([0, 2].map((n) => cluster.start(n, OPTIONS)));
    for (const n of [0, 2]) {
      expect(await contentAt(cluster, n, revision)).toEqual(expected);
      expect((await cluster.status(n)).clusterVersion).toBe(MIN_SERVING_CLUSTER_VERSION);
    }
    expect((await insist(cluster, 2, "kv/range", ALL_KEYS)).header).toMatchObject({
      cluster_id: header.cluster_id,
      revision: header.revision,
    });
    await insist(cluster, 2, "kv/put", { key: btoa("later") });

    await cluster.start(1, OPTIONS);
    expect(await contentAt(cluster, 1, revision)).toEqual(expected);
    await insist(cluster, 1, "raftkv/FinishUpgrade", {});
    const hashes = new Set<unknown>();
    for (const n of OPTIONS.peers) {
      await waitFor(
        `m${n} has the latest cluster version`,
        async () => (await cluster.status(n)).clusterVersion === MAX_SUPPORTED_CLUSTER_VERSION,
      );
      hashes.add((await insist(cluster, n, "maintenance/hashkv", { revision: revision + 1 })).hash);
    }
    expect(hashes.size).toBe(1);

    await cluster.call(1, "lease/revoke", { ID: LEASE });
    expect((await cluster.call(1, "kv/range", { key: btoa("leased") })).kvs).toBeUndefined();
    await cluster.call(1, "auth/user/add", { name: "root", password: "secret" });
    await cluster.call(1, "auth/user/grant", { user: "root", role: "root" });
    await cluster.call(1, "auth/enable");
    const { token } = await insist(cluster, 1, "auth/authenticate", { name: "alice", password: "secret" });
    expect(token).toBeString();
  },
);
