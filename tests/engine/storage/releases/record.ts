/**
 * Runs the executable of a release, and packs the files that it writes into <commit>.tar.gz beside this script.
 *
 *   bun tests/engine/storage/releases/record.ts COMMIT EXECUTABLE
 *
 * Needs git, tar, pgrep, etcdctl and the default ports. The archive of a release is made once: the tests rely on its content.
 *
 * This folder has an archive of files that each release has written: state directories, backups, an export and, from
 * 0.3 on, a continuous backup. The paths below begin in tests/. `backup/archive/format-1/` is an earlier continuous
 * backup, and never changes either.
 *
 * From 0.4 on, a release also leaves these. The first two have a `record.ts` of their own. The list says what this
 * build must do with each:
 *
 * - `standby/releases/`: continue a standby of etcd from each stage: loading, following, held, fenced, sealed and open
 * - `engine/kv/released-log/`: apply its entries with the same results, hashes and lineage. The log of 0.1 is there,
 *   too
 * - `release/programs/`: compile and run a program that uses every export of its client (`make npm`)
 *
 * From 0.5 on, a log and a program have only what their release adds. 0.6 and 0.7 have no program, because their
 * clients add no export. 0.7 has no log, because it adds no kind of entry.
 *
 * These long tests take releases from the git history. The list says what this build must do with each:
 *
 * - `system/upgrade/killed-clusters.test.ts` (0.1 to 0.8): start a killed cluster of three with all its keys,
 *   revisions, leases and users, with one member behind and one missing
 * - `system/upgrade/marker-files.test.ts` (0.5): start on a directory with each marker file, such as `retired` or
 *   `server_N.forced`, and serve, wait or refuse as the marker requires
 * - `engine/storage/recovery/released-readers.test.ts` (0.8): recover no less from 200 randomly damaged directories;
 *   `DIRECTORIES=10000` tries more
 * - `release/released-chart.test.ts` (0.5 to 0.8): accept every value of its chart, and keep its objects and their
 *   immutable fields
 * - `release/monitoring/alerts.test.ts` (0.5 to 0.8): keep the names and labels of its alerts
 * - `release/released-programs.test.ts` (0.8): compile its tests and examples with the current declarations of the
 *   client
 * - `release/released-types.test.ts` (0.8): export every type of its client, and functions that are assignable to its
 *   declarations
 *
 * The directories with marker files are not in an archive, because a member treats unpacked files as a copy. The
 * release's executable writes them during the test. If a marker needs a bug, Kubernetes or an exactly timed crash, the
 * test calls the release's function that writes it. 0.6 to 0.8 add no marker file.
 *
 * Add a new release to these tests and to `backup/present-keys.test.ts`. It replaces the previous release in
 * `LAST_RELEASE` of the Makefile, in `system/outages/outages.ts`, in `release/kubernetes/node.ts` and in
 * `harness/deployment.test.ts`.
 */
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { credentials, makeGenericClientConstructor, type ServiceDefinition } from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { $ } from "bun";

const [commit = "", path = ""] = Bun.argv.slice(2);
const raftkv = resolve(path);
const cwd = mkdtempSync(`${tmpdir()}/raftkv-release-`);
await $`git show ${commit}:proto/raft.proto > ${cwd}/raft.proto`;
const service = loadSync(`${cwd}/raft.proto`, { keepCase: true })["raft.KeyValueStore"] as ServiceDefinition;
const server0 = new (makeGenericClientConstructor(service, ""))(
  "127.0.0.1:9001",
  credentials.createInsecure(),
);
$.cwd(cwd);

/** Applies to the servers that start from now on. */
async function snapshotEvery(entries: number): Promise<void> {
  const sections = [
    "[Global]\nbase_address = 127.0.0.1",
    "[Servers]\nbase_port = 9001\nbase_source_port = 7001\nmax_workers = 10",
    "persistent_state_path = raft_state\nactive = 0,1,2",
    "[Raft]\nelection_timeout_min_ms = 1500\nelection_timeout_max_ms = 2000",
    `[Snapshot]\nentries = ${entries}\nkeep_entries = 2\n`,
  ];
  await Bun.write(`${cwd}/config.ini`, sections.join("\n"));
}

function put(key: string, value: string, ids: object = {}): Promise<unknown> {
  return new Promise((done) => server0["Put"]?.({ key, value, ...ids }, done));
}

async function kill(id: number): Promise<void> {
  process.kill(Number(await $`pgrep -P ${frontend.pid} -f raftserver${id + 1}`.text()), "SIGKILL");
}

async function keep(name: string): Promise<void> {
  await Bun.sleep(500);
  cpSync(`${cwd}/raft_state`, `${cwd}/files/${name}`, {
    recursive: true,
    filter: (file) => !/(\.log|lock|secret|reserve)$/.test(file),
  });
}

await snapshotEvery(100_000);
const frontend = Bun.spawn([raftkv, "--start", "3"], { cwd });
let agent: Bun.Subprocess | null = null;
try {
  const isFirst = commit === "d319305";
  const { clusterVersion = 1 } = isFirst ? {} : await $`${raftkv} version --json`.json();
  while ((await $`${raftkv} put greeting hello`.nothrow().quiet()).exitCode !== 0) await Bun.sleep(500);
  // It fails if server 0 leads already.
  await $`${raftkv} ${isFirst ? "transfer" : "transfer-leadership"} --to 0`.nothrow();
  await put("plain", "first", { clientId: 1, requestId: 1 });
  await put("schlüssel", "é😀", { clientId: 1, requestId: 2 });
  const routed = { routerId: 7, routerCall: 1, routerPending: 1 };
  await put("routed", "first", routed);
  const batch = ["plain", "schlüssel", "routed"].map((key) => JSON.stringify({ key, value: "second" }));
  await $`${raftkv} import - < ${Buffer.from(batch.join("\n"))}`;
  await put("empty", "");
  await put("鍵", "\0\n😀");
  await keep("log-only");
  if (clusterVersion >= 3) {
    agent = Bun.spawn([raftkv, "backup", "run", "files/archive"], { cwd });
    while ((await $`${raftkv} backup verify files/archive`.nothrow().quiet()).exitCode !== 0)
      await Bun.sleep(500);
    await $`${raftkv} limit set limited/ --keys 5`;
  }

  // Servers 0 and 2 keep their whole log. Servers 1 and 3 have snapshots at different indexes.
  await kill(1);
  await snapshotEvery(7);
  await Bun.sleep(500);
  await $`${raftkv} start-server 1`;
  await snapshotEvery(17);
  await $`${raftkv} start-server 3`;
  for (let count = 1; count <= 12; count++) await put("counter", `${count}`);
  await put("schlüssel", "é😀", { clientId: 1, requestId: 2 });
  await put("routed", "first", routed);
  if (!isFirst) {
    await $`${raftkv} put leased yes --ttl 3600s && ${raftkv} put deleted soon && ${raftkv} delete deleted`;
    const etcdctl = ["etcdctl", "--endpoints=127.0.0.1:9001"];
    await $`${etcdctl} user add alice:example && ${etcdctl} role add readers`;
    await $`${etcdctl} user grant-role alice readers`;
  }
  agent?.kill();
  await agent?.exited;
  await keep("snapshots");
  await $`${raftkv} snapshot save files/backup && ${raftkv} export files/export`;
  if (!isFirst) await $`etcdctl --endpoints=127.0.0.1:9001 snapshot save files/etcdctl-backup`;
  await Promise.all([1, 2, 3].map(kill));
  await put("greeting", "never committed");
  await keep("uncommitted");
  await $`tar -czf ${import.meta.dir}/${commit}.tar.gz --owner=0 --group=0 -C files .`;
} finally {
  agent?.kill();
  server0.close();
  frontend.kill();
  await frontend.exited;
  rmSync(cwd, { recursive: true });
}
