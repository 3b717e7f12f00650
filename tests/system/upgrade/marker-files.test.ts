/**
 * This build gives each marker file of release 0.5 its meaning. The release writes the directories during the test, because a member
 * treats unpacked files as a copy (P20), and an upgrade has the originals.
 */
import { afterAll, expect } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { mkdir, rename, rm, symlink } from "node:fs/promises";
import { $ } from "bun";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { overwrite } from "../../harness/blocks.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const ROOT = `${import.meta.dir}/../../..`;
const RELEASE = "95f98a20";
const peers = [0, 1, 2];
const VALUE = "written by release 0.5";
const PAIR = { key: btoa("key"), value: btoa(VALUE) };
const FORCE = "--force-new-cluster";
const AUTO_JOIN = "--auto-join";
/** Two members that may vote elect a leader within this time. */
const ELECTION_MS = 5000;

const cleanup = new AsyncDisposableStack();
afterAll(() => cleanup.disposeAsync());
let sources: string | null = null;

/** Resolves to a module of the release. Its functions write the markers that need a bug, a platform or an exactly timed crash. */
async function releasedModule(path: string) {
  if (sources === null) {
    sources = cleanup.use(await temporaryDirectory()).path;
    await $`git archive ${RELEASE} src proto package.json | tar -x -C ${sources}`.cwd(ROOT);
    await symlink(`${ROOT}/node_modules`, `${sources}/node_modules`);
  }
  return import(`${sources}/src/${path}.ts`);
}

async function releasedFileSystem(): Promise<unknown> {
  const { OsFileSystem } = await releasedModule("engine/storage/fs/os-file-system");
  return new OsFileSystem();
}

const upgraded = (...flags: string[]): LaunchOptions => ({ peers, program: EXECUTABLE, flags });
const filesOf = (cluster: Deployment) => ({ directory: `${cluster.dataDirectory(2)}/server_2` });

/** Returns the paths in the data directory of m2 that match. */
function find(cluster: Deployment, pattern: string): string[] {
  return [...new Bun.Glob(pattern).scanSync({ cwd: cluster.dataDirectory(2), absolute: true })];
}

const createCluster = () => Deployment.create({ style: "etcd", program: earlierRelease(RELEASE) });

/** Starts three members, writes PAIR, and resolves to the id of the cluster. */
async function fill(cluster: Deployment, ...flags: string[]): Promise<string> {
  await cluster.bootstrap(peers, { flags });
  await waitFor("a write", () => cluster.call(2, "kv/put", PAIR));
  return (await cluster.status(2)).clusterId;
}

/** Restarts the other running members with this build, which does not work beside the release. */
async function upgradeOthers(cluster: Deployment, ...flags: string[]): Promise<void> {
  const running = [0, 1].filter((n) => cluster.isRunning(n));
  await cluster.stop(running);
  for (const n of running) cluster.launch(n, upgraded(...flags));
  for (const n of running) await waitFor(`m${n} answers`, () => cluster.status(n));
  if (running.length === 2) await cluster.leader(running);
}

async function markStanding(cluster: Deployment, clusterId: string, standing: string): Promise<void> {
  const { markFiles } = await releasedModule("server/membership/own-files");
  const place = { fs: await releasedFileSystem(), stateDirectory: cluster.dataDirectory(2) };
  await markFiles(place, { clusterId, id: 2, standing });
}

async function expectServing(cluster: Deployment, clusterId?: string): Promise<void> {
  const answer = await waitFor("m2 serves", () => cluster.call(2, "kv/range", { key: PAIR.key }));
  expect(answer).toMatchObject({ kvs: [PAIR] });
  if (clusterId !== undefined) expect(await cluster.status(2)).toMatchObject({ clusterId });
}

async function expectRefusal(cluster: Deployment, options: LaunchOptions, reason: string): Promise<void> {
  expect(await cluster.tryStart(2, options)).toMatchObject({
    code: 1,
    output: expect.stringContaining(reason),
  });
}

/** Starts m1 and m2 of a stopped cluster. They would be a majority if m2 voted with its files. */
async function expectNoVote(cluster: Deployment, ...flags: string[]): Promise<void> {
  cluster.launch(1, upgraded(...flags));
  cluster.launch(2, upgraded(...flags));
  for (const n of [1, 2]) await waitFor(`m${n} is alive`, () => fetch(`${cluster.clientUrl(n)}/livez`));
  await Bun.sleep(ELECTION_MS);
  expect(await cluster.findLeader([1, 2])).toBeNull();
  expect([cluster.isRunning(1), cluster.isRunning(2)]).toEqual([true, true]);
}

longTest("O1, D3: with `corrupt`, a member neither starts nor forces a cluster", async () => {
  await using cluster = await createCluster();
  await fill(cluster);
  await cluster.stop([2]);
  const { markCorrupt } = await releasedModule("engine/storage/recovery/corrupt-mark");
  await markCorrupt(await releasedFileSystem(), filesOf(cluster));

  await expectRefusal(cluster, upgraded(), "CORRUPT");
  await cluster.kill([0, 1]);
  await expectRefusal(cluster, upgraded(FORCE), "CORRUPT");
});

longTest(
  "O1, D5: with `other-history`, a member does not start, but its files can be saved and forced",
  async () => {
    await using cluster = await createCluster();
    await fill(cluster);
    await cluster.stop([2]);
    const { markCorrupt, OtherHistoryError } = await releasedModule("engine/storage/recovery/corrupt-mark");
    await markCorrupt(await releasedFileSystem(), filesOf(cluster), new OtherHistoryError(2));

    await expectRefusal(cluster, upgraded(), "another history");
    const save = $`${EXECUTABLE} snapshot save --data-dir ${cluster.dataDirectory(2)} saved --json`;
    expect(await save.cwd(cluster.directory).json()).toMatchObject({ keys: 1 });
    await cluster.kill([0, 1]);
    await cluster.start(2, upgraded(FORCE));
    await cluster.stop([2]);
    await cluster.start(2, upgraded());
    await expectServing(cluster);
  },
);

longTest("O1, P18: with `retired`, a member does not vote with its files, and rejoins", async () => {
  await using cluster = await createCluster();
  const clusterId = await fill(cluster);
  await cluster.kill(peers);
  const { markRetired } = await releasedModule("engine/storage/rebuild/damage");
  await markRetired(await releasedFileSystem(), filesOf(cluster));

  await expectNoVote(cluster);
  await cluster.start(0, upgraded());
  await expectServing(cluster, clusterId);
  expect(find(cluster, "server_2/retired")).toEqual([]);
});

longTest("O1: with `damage-found`, a member repairs a damaged value before it serves", async () => {
  await using cluster = await createCluster();
  const clusterId = await fill(cluster);
  await cluster.server(2).call("TakeSnapshot", { anyServer: true }, 30_000);
  await cluster.stop([2]);
  const [values = ""] = find(cluster, "server_2/segment-*.values");
  overwrite(values, readFileSync(values).indexOf(VALUE), Buffer.from("rot"));
  const { markDamaged } = await releasedModule("engine/storage/rebuild/damage");
  await markDamaged(await releasedFileSystem(), filesOf(cluster));

  await upgradeOthers(cluster);
  await cluster.start(2, upgraded());
  // A repair by a running member would keep the file as damaged-running-1-*.
  expect(find(cluster, "server_2/damaged-1-*.values")).toHaveLength(1);
  expect(find(cluster, "server_2/damage-found")).toEqual([]);
  await expectServing(cluster, clusterId);
});

longTest("O1, P19: with `claimed`, a second cluster starts only without --auto-rejoin", async () => {
  await using cluster = await createCluster();
  await fill(cluster);
  await cluster.kill(peers);
  await rm(cluster.dataDirectory(2), { recursive: true });
  await cluster.start(2, { flags: ["--auto-rejoin"] });
  await cluster.call(2, "kv/put", PAIR);
  const { clusterId } = await cluster.status(2);
  cluster.launch(0, { peers });
  await waitFor("m0 has claimed m2", () => !cluster.isRunning(2));
  await cluster.kill([0]);
  expect(find(cluster, "server_*/claimed")).toHaveLength(1);

  await expectRefusal(cluster, { ...upgraded("--auto-rejoin"), peers: [2] }, "another cluster");
  await cluster.start(2, { ...upgraded(), peers: [2] });
  await expectServing(cluster, clusterId);
  expect(find(cluster, "server_*/claimed")).toEqual([]);
});

longTest(
  "O1, B6: with an empty `server_N.forced`, a forgotten flag leaves the grown cluster alone",
  async () => {
    await using cluster = await createCluster();
    await cluster.start(2);
    await cluster.call(2, "kv/put", PAIR);
    await cluster.stop([2]);
    await cluster.start(2, { flags: [FORCE] });
    await cluster.call(2, "cluster/member/add", { peerURLs: [cluster.peerUrl(3)] });
    await cluster.start(3, { peers: [2, 3], flags: ["--initial-cluster-state=existing"] });
    const { clusterId } = await cluster.status(2);
    await cluster.stop([2, 3]);
    expect(find(cluster, "server_*.forced")).toHaveLength(1);

    cluster.launch(3, { ...upgraded(), peers: [2, 3] });
    await cluster.start(2, { ...upgraded(FORCE), peers: [2] });
    await expectServing(cluster, clusterId);
    expect((await cluster.status(2)).members).toHaveLength(2);
  },
);

longTest("O1, B6: with a refusal in `server_N.forced`, a force waits until the file is deleted", async () => {
  await using cluster = await createCluster();
  await fill(cluster);
  await cluster.stop([2]);
  await expectRefusal(cluster, { peers, flags: [FORCE] }, "is refused");
  await cluster.kill([0, 1]);

  await expectRefusal(cluster, upgraded(FORCE), "is refused");
  await rm(`${cluster.dataDirectory(2)}/server_2.forced`);
  await cluster.start(2, upgraded(FORCE));
  await expectServing(cluster);
});

longTest("O1, B6: with `frontend.forced`, a forgotten flag does not force another cluster", async () => {
  await using cluster = await Deployment.create({ program: earlierRelease(RELEASE) });
  await cluster.startFrontend();
  await cluster.startRaft(1);
  await cluster.put("key", VALUE);
  await cluster.stopFrontend("SIGTERM");
  await cluster.startFrontend(FORCE);
  const { clusterId } = await cluster.leader(1);
  await cluster.stopFrontend("SIGTERM");
  expect(existsSync(`${cluster.stateDirectory}/frontend.forced`)).toBe(true);

  cluster.spawn("frontend", [EXECUTABLE, FORCE]);
  expect(await waitFor("a read", () => cluster.get("key"))).toBe(VALUE);
  expect(await cluster.status(0)).toMatchObject({ clusterId });
});

longTest(
  "O1, B9: the order in `raftkv-refused-order` does not act when the majority is lost later",
  async () => {
    await using cluster = await createCluster();
    const clusterId = await fill(cluster, AUTO_JOIN);
    const flags = [AUTO_JOIN, `--replace-cluster=${clusterId}`, "--survivor=m2:m0+m1"];
    await cluster.stop([2]);
    await cluster.start(2, { peers, flags });
    await waitFor("m2 has refused the order", () => find(cluster, "raftkv-refused-order").length > 0);
    await cluster.kill(peers);

    const member = cluster.launch(2, upgraded(...flags));
    await waitFor("m2 ignores the order", () => member.output().includes("has no effect"));
    await cluster.start(0, upgraded(AUTO_JOIN));
    await expectServing(cluster, clusterId);
  },
);

longTest.each(["pending", "removed", "replaced"])(
  "O1: files that `raftkv-standing.json` calls %p do not vote, and are kept",
  async (standing) => {
    await using cluster = await createCluster();
    const clusterId = await fill(cluster, AUTO_JOIN);
    await cluster.kill(peers);
    await markStanding(cluster, clusterId, standing);

    await expectNoVote(cluster, AUTO_JOIN);
    expect(find(cluster, "**/server_2/log-*")).not.toEqual([]);
  },
);

longTest(
  'O1: files that `raftkv-standing.json` calls "outdated" are set aside, and the member rejoins',
  async () => {
    await using cluster = await createCluster();
    const clusterId = await fill(cluster, AUTO_JOIN);
    await cluster.stop([2]);
    await markStanding(cluster, clusterId, "outdated");

    await upgradeOthers(cluster, AUTO_JOIN);
    await cluster.start(2, upgraded(AUTO_JOIN));
    await expectServing(cluster, clusterId);
    expect(find(cluster, `raftkv-replaced-${clusterId}-1/server_2.json`)).toHaveLength(1);
  },
);

longTest.each([
  ['calls them "new"', "new", null],
  ["names another cluster", "replaced", "another"],
])("O1: a member votes with its files if `raftkv-standing.json` %s", async (_, standing, named) => {
  await using cluster = await createCluster();
  const clusterId = await fill(cluster, AUTO_JOIN);
  await cluster.kill([0, 2]);
  await markStanding(cluster, named ?? clusterId, standing);

  await upgradeOthers(cluster, AUTO_JOIN);
  await cluster.start(2, upgraded(AUTO_JOIN));
  await expectServing(cluster, clusterId);
});

longTest("O1: a member finishes an interrupted move to `raftkv-replaced-*.tmp`, and rejoins", async () => {
  await using cluster = await createCluster();
  const clusterId = await fill(cluster, AUTO_JOIN);
  await cluster.stop([2]);
  const target = `${cluster.dataDirectory(2)}/raftkv-replaced-${clusterId}-1`;
  await mkdir(`${target}.tmp`);
  await rename(filesOf(cluster).directory, `${target}.tmp/server_2`);

  await upgradeOthers(cluster, AUTO_JOIN);
  await cluster.start(2, upgraded(AUTO_JOIN));
  await expectServing(cluster, clusterId);
  const saved =
    await $`${EXECUTABLE} snapshot save --data-dir ${target} ${cluster.directory}/saved --json`.json();
  expect(saved).toMatchObject({ keys: 1 });
});
