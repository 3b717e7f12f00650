/**
 * Moves the control plane of a real Kubernetes from etcd to RaftKV, through failures and a restore, and back to etcd:
 *
 *   bun tests/conformance/kubernetes.ts
 *   bun tests/conformance/kubernetes.ts undo      only deletes a namespace, and brings it back from an archive
 *
 * It needs root, Go, and on the PATH kubeadm, kube-apiserver and kubectl. conda-forge has them:
 *
 *   micromamba create --prefix ~/kubernetes --channel conda-forge kubernetes-server kubernetes-client
 *
 * Three members run in network namespaces beside an API server, with the commands of kubeadm's manifests. The test
 * fills etcd, moves it to RaftKV in place, kills leaders under writes, forces a new cluster, restores with a bump, and
 * goes back to etcd. After each move it compares every object and every key, except the API server's own leases. One
 * step deletes the objects of a namespace, compacts, and brings them back with `undo --from`.
 */
import { deepEqual, equal, match, ok, rejects } from "node:assert/strict";
import { join } from "node:path";
import { $ } from "bun";
import { EXECUTABLE, realEtcd, TOOLS } from "../harness/programs.ts";
import { waitFor } from "../harness/waiting.ts";
import { Load } from "../system/load/load.ts";
import { buildGoPrograms, report } from "./cases.ts";
import { MACHINES, poll, type ControlPlane } from "./control-plane.ts";
import { runIsolated } from "./isolated.ts";
import { CONFIG_MAPS, KubernetesApi, type KubernetesObject, type Watch } from "./kubernetes-api.ts";

const ONLY_UNDO = process.argv.includes("undo");
const BUMP = 1_000_000_000;
const WRITERS = 4;
/** The API server renews these every ten seconds. */
const HEARTBEAT_KEYS = /^\/registry\/(masterleases|leases\/kube-system)\//;

interface Setup {
  readonly plane: ControlPlane;
  readonly api: KubernetesApi;
}

/** Objects or keys by their names, as JSON. */
type Items = ReadonlyMap<string, string>;

interface Content {
  /** As the API server lists them, with their resource versions. */
  readonly objects: Items;
  /** As a member has them, with revisions and leases. The API server's cache cannot hide a loss of these. */
  readonly keys: Items;
}

async function keysAt(plane: ControlPlane, n: number): Promise<Items> {
  const text = await plane.etcdctl(n, "get", "/registry/", "--prefix", "--write-out=json");
  const { kvs } = JSON.parse(text.replaceAll(/"lease":(\d+)/g, '"lease":"$1"'));
  const keys = kvs.map((kv: { readonly key: string }) => [atob(kv.key), JSON.stringify(kv)]);
  return new Map(keys.filter(([key]: readonly [string]) => !HEARTBEAT_KEYS.test(key)));
}

async function objectsAt(api: KubernetesApi): Promise<Items> {
  const objects = (await api.everyObject()).filter(
    ({ kind, metadata }) => kind !== "Lease" || metadata.namespace !== "kube-system",
  );
  return new Map(
    objects.map((each) => [
      `${each.apiVersion} ${each.kind} ${each.metadata.namespace ?? ""}/${each.metadata.name}`,
      JSON.stringify(each),
    ]),
  );
}

async function contentOf({ plane, api }: Setup): Promise<Content> {
  return { objects: await objectsAt(api), keys: await keysAt(plane, 0) };
}

function expectSame(actual: Items, expected: Items, where: string): void {
  const names = [...new Set([...expected.keys(), ...actual.keys()])];
  const different = names.filter((name) => actual.get(name) !== expected.get(name));
  ok(different.length === 0, `${different.length} differ at ${where}: ${different.slice(0, 10).join(", ")}`);
}

/** Resolves to a summary. */
async function expectContent({ plane, api }: Setup, { objects, keys }: Content): Promise<string> {
  for (const n of MACHINES) expectSame(await keysAt(plane, n), keys, `member ${n}`);
  expectSame(await poll("the API server lists all kinds", () => objectsAt(api)), objects, "the API server");
  const members = (await plane.etcdctl(0, "member", "list")).trim().split("\n");
  deepEqual(members.map((line) => /^\w+, started, control-(\d), .*, false$/.exec(line)?.[1]).toSorted(), [
    "0",
    "1",
    "2",
  ]);
  return `${objects.size} objects and ${keys.size} keys are unchanged`;
}

async function startApiServer({ plane, api }: Setup): Promise<void> {
  await plane.startApiServer();
  await poll("the API server is ready", () => api.call("GET", "/readyz"));
}

async function watchFromNow(api: KubernetesApi): Promise<Watch> {
  return api.watchConfigMaps((await api.listConfigMaps("limit=1")).metadata.resourceVersion);
}

async function expectWatchedWrite(api: KubernetesApi, watch: Watch, name: string): Promise<KubernetesObject> {
  const created = await api.createConfigMap(name);
  const { object } = await waitFor(`the watch has ${name}`, () =>
    watch.events.find((event) => event.object.metadata.name === name),
  );
  deepEqual(object, created);
  return created;
}

async function fillOnEtcd(setup: Setup): Promise<string> {
  const { plane, api } = setup;
  plane.program = await realEtcd();
  await plane.start([0]);
  await Promise.all([startApiServer(setup), plane.add(1).then(() => plane.add(2))]);
  await api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
    metadata: { name: "widgets.example.com" },
    spec: {
      group: "example.com",
      scope: "Cluster",
      names: { plural: "widgets", kind: "Widget" },
      versions: [
        { name: "v1", served: true, storage: true, schema: { openAPIV3Schema: { type: "object" } } },
      ],
    },
  });
  await api.kubectl(
    "apply",
    "--validate=false",
    `--filename=${import.meta.dir}/../../src/release/kubernetes.yaml`,
  );
  await api.createConfigMap("large", "ä".repeat(500_000));
  await poll("widgets are served", () => api.call("GET", "/apis/example.com/v1/widgets"));
  for (let n = 0; n < 100; n++) {
    const metadata = { name: `filled-${n}` };
    await Promise.all([
      api.createConfigMap(metadata.name),
      api.call("POST", "/apis/example.com/v1/widgets", {
        apiVersion: "example.com/v1",
        kind: "Widget",
        metadata,
      }),
      api.call("POST", "/api/v1/namespaces/default/secrets", {
        metadata,
        data: { bytes: btoa(`\0\xff${n}`) },
      }),
      // Events have leases.
      api.call("POST", "/api/v1/namespaces/default/events", {
        metadata,
        involvedObject: { namespace: "default" },
      }),
    ]);
    if (n % 5 === 1)
      await api.call("PATCH", `${CONFIG_MAPS}/${metadata.name}`, { data: { value: "changed" } });
    if (n % 5 === 2) await api.call("DELETE", `${CONFIG_MAPS}/${metadata.name}`);
  }
  return "three members of etcd are filled";
}

async function moveToRaftKv(setup: Setup): Promise<string> {
  const { plane, api } = setup;
  const earlier = await api.listConfigMaps();
  await api.call("DELETE", `${CONFIG_MAPS}/filled-0`);
  const content = await contentOf(setup);
  await plane.killApiServer();
  // The end of a lease is a write, which a member that has stopped already would lack.
  await poll(
    "the API server's lease has ended",
    async () => (await plane.etcdctl(0, "get", "/registry/masterleases/", "--prefix", "--keys-only")) === "",
  );
  await plane.stop(MACHINES);
  plane.program = EXECUTABLE;
  await plane.start(MACHINES);
  await startApiServer(setup);
  const exact = `resourceVersionMatch=Exact&resourceVersion=${earlier.metadata.resourceVersion}`;
  deepEqual(await api.listConfigMaps(exact), earlier);
  return `RaftKV starts on etcd's directories; ${await expectContent(setup, content)}, and so is their history`;
}

/** The API server calls member 0 only, so its writes fail while that member is down. */
async function killLeader({ plane, api }: Setup, leader: number): Promise<string> {
  await plane.makeLeader(leader);
  const watch = await watchFromNow(api);
  const acknowledged: KubernetesObject[] = [];
  const failures: string[] = [];
  const load = new Load();
  let count = 0;
  for (let writer = 0; writer < WRITERS; writer++) {
    load.repeat(0, async () => {
      await api.createConfigMap(`written-${leader}-${count++}`).then(
        (created) => acknowledged.push(created),
        (error: unknown) => failures.push(String(error)),
      );
      await Bun.sleep(failures.length === 0 ? 0 : 20);
    });
  }
  const moreWrites = (): Promise<boolean> => {
    const goal = acknowledged.length + 50;
    return waitFor("writes are acknowledged", () => acknowledged.length >= goal);
  };
  try {
    await moreWrites();
    await plane.stop([leader], "SIGKILL");
    if (leader !== 0) await moreWrites();
    await plane.start([leader]);
    await moreWrites();
  } finally {
    await load.stop();
  }
  if (leader !== 0) deepEqual(failures, []);

  await expectWatchedWrite(api, watch, `written-${leader}-last`);
  const stored = (await api.listConfigMaps()).items.filter(({ metadata }) =>
    metadata.name.startsWith(`written-${leader}-`),
  );
  const inOrder = stored.toSorted(
    (a, b) => Number(a.metadata.resourceVersion) - Number(b.metadata.resourceVersion),
  );
  deepEqual(
    watch.events.map(({ object }) => object.metadata),
    inOrder.map(({ metadata }) => metadata),
  );
  for (const n of MACHINES) {
    const keys = await keysAt(plane, n);
    for (const { metadata } of acknowledged) {
      const kv = JSON.parse(keys.get(`/registry/configmaps/default/${metadata.name}`) ?? "{}");
      equal(String(kv.mod_revision), metadata.resourceVersion, `${metadata.name} at member ${n}`);
    }
  }
  const which = leader === 0 ? "the API server's member" : "another member";
  return `${which} is killed as the leader; ${acknowledged.length} writes are kept and watched in order, ${failures.length} failed`;
}

async function loseQuorum(setup: Setup): Promise<string> {
  const { plane, api } = setup;
  const content = await contentOf(setup);
  await plane.stop([1, 2], "SIGKILL");
  await plane.erase([1, 2]);
  await poll("the survivor is not ready", async () => !(await plane.passes(0, "readinessProbe")));
  ok(await plane.passes(0, "livenessProbe"), "the survivor is not live");
  await plane.stop([0]);
  await plane.start([0], "--force-new-cluster");
  await plane.add(1);
  await plane.add(2);
  await plane.stop([0]);
  await plane.start([0]);
  const summary = await expectContent(setup, content);
  await expectWatchedWrite(api, await watchFromNow(api), "forced");
  return `--force-new-cluster recovers from the loss of two members, and they are added again; ${summary}`;
}

async function startOnRaftKv(setup: Setup): Promise<string> {
  setup.plane.program = EXECUTABLE;
  await setup.plane.start([0]);
  await Promise.all([startApiServer(setup), setup.plane.add(1).then(() => setup.plane.add(2))]);
  return "three members of RaftKV are started";
}

function shopPath(kind: string): string {
  return `/api/v1/namespaces/shop/${kind}`;
}

/** The API server keeps running, and must learn of the objects through its watches. */
async function undoFromArchive({ plane, api }: Setup): Promise<string> {
  const archive = join(plane.directory, "archive");
  const flags = await plane.clientFlags();
  const raftkv = async (...args: readonly string[]) =>
    JSON.parse(await $`${EXECUTABLE} ${args} ${flags} --json`.nothrow().text());
  const revision = async (): Promise<string> =>
    String(JSON.parse(await plane.etcdctl(0, "get", "none", "--write-out=json")).header.revision);
  const untilArchived = (at: string): Promise<unknown> =>
    poll(
      `revision ${at} is archived`,
      async () => (await raftkv("get", "none", "--from", archive, "--at", at)).at,
    );
  const log = Bun.file(join(plane.directory, "agent.log"));
  await using _ = Bun.spawn([EXECUTABLE, "backup", "run", archive, ...flags], {
    stdout: log,
    stderr: log,
  });
  await untilArchived(await revision());

  const kinds = ["configmaps", "secrets", "serviceaccounts"];
  await api.call("POST", "/api/v1/namespaces", { metadata: { name: "shop" } });
  for (let n = 0; n < 50; n++) {
    const object = { metadata: { name: `item-${n}` }, data: { bytes: btoa(`\0\xff${n}`) } };
    await Promise.all(kinds.map((kind) => api.call("POST", shopPath(kind), object)));
  }
  // From the API server's cache. An object that is written again has a new resource version.
  const objects = async (): Promise<readonly object[]> => {
    const lists = await Promise.all(
      kinds.map((kind) => api.call("GET", `${shopPath(kind)}?resourceVersion=0`)),
    );
    return lists.flatMap(
      (list) => JSON.parse(list, (name, value) => (name === "resourceVersion" ? undefined : value)).items,
    );
  };
  const before = await poll("the cache has the objects", () =>
    objects().then((all) => all.length === 150 && all),
  );
  const intact = await revision();
  for (const kind of kinds) await api.call("DELETE", shopPath(kind));
  await poll("the objects are gone", async () => (await objects()).length === 0);
  await api.createConfigMap("after-the-deletion");
  const compacted = await revision();
  await plane.etcdctl(0, "compact", compacted);
  await untilArchived(compacted);

  for (const kind of kinds) {
    const undo = ["undo", "--prefix", `/registry/${kind}/shop/`, "--to", intact, "--yes"];
    match((await raftkv(...undo)).error.message, /is compacted.*--from ARCHIVE/);
    const result = await raftkv(...undo, "--from", archive);
    deepEqual([result.error, result.ok, result.counts?.put], [undefined, true, 50]);
  }
  await poll("the objects are back", async () => (await objects()).length === before.length);
  deepEqual(await objects(), before);
  await api.call("GET", `${CONFIG_MAPS}/after-the-deletion`);
  await api.call("PATCH", `${shopPath("configmaps")}/item-0`, { data: { bytes: "changed" } });
  return `the ${before.length} objects of a namespace are deleted and compacted, and undo --from brings them back`;
}

async function saveSnapshot(plane: ControlPlane): Promise<string> {
  const path = join(plane.directory, "snapshot.db");
  await plane.etcdctl(0, "snapshot", "save", path);
  return path;
}

/** The API server keeps running, with an object in its cache that the snapshot lacks. */
async function restoreWithBump(setup: Setup): Promise<string> {
  const { plane, api } = setup;
  const content = await contentOf(setup);
  const snapshot = await saveSnapshot(plane);
  const watch = await watchFromNow(api);
  const { resourceVersion } = (await expectWatchedWrite(api, watch, "lost")).metadata;
  await plane.stop(MACHINES);
  await plane.restore(snapshot, `--bump-revision=${BUMP}`, "--mark-compacted");
  await plane.start(MACHINES);

  await waitFor("the watch ends", watch.hasEnded);
  const { object } = await poll("the watch cannot be continued", async () => {
    const again = await api.watchConfigMaps(resourceVersion);
    return waitFor("an event", () => again.events[0], 2000);
  });
  equal(object.code, 410);
  await rejects(api.call("GET", `${CONFIG_MAPS}/lost?resourceVersion=0`), /: 404 /);
  const summary = await expectContent(setup, content);
  const created = await expectWatchedWrite(api, await watchFromNow(api), "restored");
  ok(Number(created.metadata.resourceVersion) > BUMP);
  return `after a restore with a bump, a watcher gets "410 Gone" and lists again; ${summary}`;
}

async function moveBack(setup: Setup): Promise<string> {
  const { plane, api } = setup;
  const content = await contentOf(setup);
  await plane.killApiServer();
  const snapshot = await saveSnapshot(plane);
  await plane.stop(MACHINES);
  plane.program = await realEtcd();
  match(await plane.startInVain(0), /failed to open database/);
  await plane.restore(snapshot);
  await plane.start(MACHINES);
  await startApiServer(setup);
  const summary = await expectContent(setup, content);
  await expectWatchedWrite(api, await watchFromNow(api), "back");
  return `etcd refuses RaftKV's directory, and starts from its snapshot; ${summary}`;
}

/** Each step needs the one before, so the first failure ends the run. */
async function runSteps(plane: ControlPlane): Promise<void> {
  const { kubeconfig, version } = await plane.configure();
  const setup = { plane, api: await KubernetesApi.create(kubeconfig) };
  const steps = [
    fillOnEtcd,
    moveToRaftKv,
    () => killLeader(setup, 1),
    () => killLeader(setup, 0),
    undoFromArchive,
    loseQuorum,
    restoreWithBump,
    moveBack,
  ];
  for (const step of ONLY_UNDO ? [startOnRaftKv, undoFromArchive] : steps)
    report(`Kubernetes ${version}: ${await step(setup)}`, null);
}

await runIsolated({
  name: "Kubernetes",
  async build() {
    // Of those programs, the undo needs only etcdctl.
    if (!ONLY_UNDO || Bun.which(join(TOOLS, "etcdctl")) === null) await buildGoPrograms();
  },
  run: runSteps,
});
