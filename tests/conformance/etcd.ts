/**
 * Tests the API of etcd with programs that know nothing of RaftKV: etcd itself, etcdctl, the Go package concurrency, and the
 * tests of the clients for Rust, Python, Go and Node.js. Ends with status 1 if a case fails.
 *
 *   bun tests/conformance/etcd.ts                # all of them
 *   bun tests/conformance/etcd.ts etcdctl aetcd  # only these
 *
 * It needs Go, Rust, Node.js and Maven, with which it fetches and builds these programs (a few minutes the first time), and .venv, as make
 * creates it.
 *
 * The case `way-out` restores a snapshot of RaftKV with etcdutl, and compares both. ETCD_TOOLS=DIR names the etcd and
 * etcdutl of another release.
 */
import { existsSync } from "node:fs";
import { cp, rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { $ } from "bun";
import { splitAddress } from "../../src/net/grpc/client/client-socket.ts";
import { Deployment } from "../harness/deployment.ts";
import { PATIENT } from "../harness/settings.ts";
import { waitFor } from "../harness/waiting.ts";
import { TOOLS } from "../harness/programs.ts";
import { EtcdApi } from "./any-etcd/etcd-api.ts";
import { testGoAuth, testNodeAuth } from "./auth-suites.ts";
import {
  buildGoPrograms,
  differCommand,
  finish,
  prepare,
  PYTHON,
  report,
  reportCase,
  run,
  type RunOptions,
} from "./cases.ts";
import { testClients } from "./clients.ts";
import { testDropIn, testJson, underPifpaf } from "./drop-in.ts";
import { Etcdctl } from "./etcdctl-cases.ts";
import { testLogins } from "./logins.ts";
import { testSdk } from "./sdk.ts";
import { testWayOut } from "./way-out.ts";

const CONCURRENCY_CASES = ["mutex", "tryLock", "session", "election", "stm"];

const AETCD = "1.0.0";
const AETCD_TESTS = ["kv", "lease", "lock", "watch", "maintenance", "auth"];
const AETCD_NEEDS = ["pytest==9.2.0", "pytest-asyncio==1.5.0", "pytest-mock==3.17.0"];

const ETCD_CLIENT = "0.21.1";
const CARGO_FLAGS = ["--locked", "--features", "tls"];
/** "cluster" and "move_leader" run after these. */
const ETCD_CLIENT_TESTS = [
  "put",
  "get",
  "get_stream",
  "get_stream_chunked",
  "delete",
  "compact",
  "txn",
  "watch",
  "grant_revoke",
  "keep_alive",
  "time_to_live",
  "leases",
  "lock",
  "election",
  "remove_and_add_endpoint",
  "alarm",
  "status",
  "defragment",
  "hash",
  "hash_kv",
  "snapshot",
  "role",
  "user",
  "auth",
  "auth_refresh_token",
  "auth_refresh_token_once_for_concurrent_calls",
];
/** The last two tests expect a token to expire within four seconds. */
const SHORT_TOKENS = "[Auth]\ntoken_lifetime_ms = 3500\n";

/** Starts three servers and a frontend, runs `then` with its address, and ends them. */
async function withCluster(
  then: (address: string, cluster: Deployment) => Promise<void>,
  settings = "",
): Promise<void> {
  await using cluster = await Deployment.create({ settings: `${PATIENT}\n${settings}` });
  await cluster.startFrontend();
  await cluster.startRaft(3);
  await then(cluster.frontendAddress, cluster);
}

async function compareWithEtcd(): Promise<void> {
  report("random calls get the answers of etcd", await run(differCommand(["-for", "1m", "-seed", "1"])));
}

/** Runs the tests of the Python package aetcd, which are in its source archive. */
async function testAetcd(address: string): Promise<void> {
  const directory = join(TOOLS, "aetcd");
  const python = join(directory, "venv/bin/python");
  const isReady = Bun.file(join(directory, "ready"));
  if (!(await isReady.exists())) {
    const pip = ["-m", "pip", "--quiet", "--disable-pip-version-check"];
    const source = ["--no-deps", "--no-binary", ":all:", `aetcd==${AETCD}`];
    const archive = join(directory, `aetcd-${AETCD}.tar.gz`);
    await prepare("aetcd", [
      [PYTHON, ...pip, "download", "--dest", directory, ...source],
      ["tar", "-x", "--strip-components=1", "-C", directory, "-f", archive],
      [PYTHON, "-m", "venv", join(directory, "venv")],
      [python, ...pip, "install", directory, ...AETCD_NEEDS],
    ]);
    await isReady.write("");
  }
  // This test knows only one port.
  const auth = Bun.file(join(directory, "tests/integration/test_auth.py"));
  await auth.write((await auth.text()).replace(/Client\(.*/, `Client(port=${splitAddress(address).port},`));
  // Since 3.6, only etcdutl has this command.
  const maintenance = Bun.file(join(directory, "tests/integration/test_maintenance.py"));
  const status = "__import__('subprocess').run(['etcdutl', 'snapshot', 'status', f.name], check=True)";
  await maintenance.write(
    (await maintenance.text()).replace("await etcdctl('snapshot', 'status', f.name)", status),
  );
  const env = { TEST_ETCD_HTTP_URL: `http://${address}`, PATH: `${TOOLS}:${process.env["PATH"]}` };
  const pytest = [python, "-m", "pytest", "-o", "addopts="];
  for (const name of AETCD_TESTS) {
    report(
      `aetcd: ${name}`,
      await run([...pytest, `tests/integration/test_${name}.py`], { cwd: directory, env }),
    );
  }
  // The tests call etcdctl with --endpoints, which it refuses beside the variable that pifpaf sets.
  const args = [
    "--cluster",
    "--",
    "env",
    "-u",
    "ETCDCTL_ENDPOINTS",
    ...pytest,
    "tests/integration/test_cluster.py",
    "--with-cluster",
  ];
  report("aetcd: cluster", await underPifpaf("TEST_ETCD", args, { cwd: directory }));
}

/** Creates the user with whom the tests of etcd-client enable authentication. */
async function addRoot(address: string): Promise<void> {
  const api = new EtcdApi(address);
  await api.call("Auth/UserAdd", { name: "root", password: "rootpwd" });
  await api.call("Auth/UserGrantRole", { user: "root", role: "root" });
  api.close();
}

/** Fetches the Rust crate etcd-client, and returns how to run cargo in it. */
async function fetchEtcdClient(): Promise<Required<RunOptions>> {
  const directory = join(TOOLS, "etcd-client");
  if (!existsSync(directory)) {
    const project = join(TOOLS, "etcd-client.fetch");
    await rm(project, { recursive: true, force: true });
    await prepare("the source of etcd-client", [
      ["cargo", "init", "--lib", "--name", "fetch", project],
      ["cargo", "add", "--manifest-path", join(project, "Cargo.toml"), `etcd-client@=${ETCD_CLIENT}`],
    ]);
    const found = await $`cargo metadata --format-version 1`.cwd(project).quiet().json();
    const { manifest_path: manifest } = found.packages.find(
      ({ name }: { readonly name: string }) => name === "etcd-client",
    );
    await cp(dirname(manifest), directory, { recursive: true });
    // The crate's tests know only one address.
    const file = join(directory, "tests/testing.rs");
    const text = await Bun.file(file).text();
    await Bun.write(file, text.replace('"localhost:2379"', 'env!("ETCD_ENDPOINT")'));
  }
  const protoc = join(dirname(PYTHON), "python-grpc-tools-protoc");
  return { cwd: directory, env: { PROTOC: protoc, CARGO_PROFILE_DEV_DEBUG: "false" } };
}

/** Builds the program as an example of the crate, so that the dependencies are compiled once. */
async function buildRustLogin(): Promise<void> {
  const options = await fetchEtcdClient();
  await cp(join(import.meta.dir, "login/login.rs"), join(options.cwd, "examples/login.rs"));
  const manifest = Bun.file(join(options.cwd, "Cargo.toml"));
  await manifest.write((await manifest.text()).replace("autoexamples = false", "autoexamples = true"));
  await prepare("etcd-client", [["cargo", "build", ...CARGO_FLAGS, "--example", "login"]], options);
}

/** Runs the tests of the Rust crate etcd-client, which are in the crate. */
async function testEtcdClient(address: string, cluster: Deployment): Promise<void> {
  const { cwd, env } = await fetchEtcdClient();
  const options = {
    cwd,
    env: { ...env, ETCD_ENDPOINT: address, NODE4: `http://127.0.0.1:${cluster.basePort + 3}` },
  };
  const source = Bun.file(join(cwd, "tests/client.rs"));
  await source.write((await source.text()).replace('"http://node4:2380"', 'env!("NODE4")'));
  const test = ["cargo", "test", ...CARGO_FLAGS, "--test", "client"];
  await prepare("etcd-client", [[...test, "--no-run"]], options);
  await addRoot(address);
  const runTest = async (name: string): Promise<void> => {
    // Those that need etcd 3.7 are ignored by default.
    const only = ["--include-ignored", "--exact", `test_${name}`];
    report(`etcd-client: ${name}`, await run([...test, "--", ...only], options));
  };
  for (const name of ETCD_CLIENT_TESTS) await runTest(name);
  await Promise.all([runTest("cluster"), startWhenAdded(cluster, 3)]);
  // With several members, this test expects a header that etcd does not send either.
  await cluster.startRaft(1);
  await runTest("move_leader");
}

async function startWhenAdded(cluster: Deployment, id: number): Promise<void> {
  const api = new EtcdApi(cluster.frontendAddress);
  await waitFor("a member is added", async () => (await api.call("Cluster/MemberList")).members.length > id);
  api.close();
  await cluster.start(id, { flags: ["--join", cluster.address(0)] });
}

async function testEtcdctl(address: string): Promise<void> {
  for (const [name, check] of Object.entries(new Etcdctl(join(TOOLS, "etcdctl"), address).cases())) {
    await reportCase(`etcdctl: ${name}`, check);
  }
}

async function testConcurrency(address: string): Promise<void> {
  for (const name of CONCURRENCY_CASES) {
    report(`concurrency: ${name}`, await run([join(TOOLS, "concurrency"), address, name]));
  }
}

const PARTS: Readonly<Record<string, () => Promise<void>>> = {
  comparison: compareWithEtcd,
  json: testJson,
  "drop-in": testDropIn,
  "way-out": testWayOut,
  etcdctl: () => withCluster(testEtcdctl),
  concurrency: () => withCluster(testConcurrency),
  "etcd-client": () => withCluster(testEtcdClient, SHORT_TOKENS),
  aetcd: () => withCluster(testAetcd),
  "go-auth": testGoAuth,
  "node-auth": testNodeAuth,
  logins: () => buildRustLogin().then(testLogins),
  clients: testClients,
  sdk: testSdk,
};

const chosen = process.argv.slice(2);
// The part "clients" builds its own programs.
if (chosen.join() !== "clients") await buildGoPrograms();
for (const [name, test] of Object.entries(PARTS)) {
  if (chosen.length === 0 || chosen.includes(name)) await test();
}
finish();
