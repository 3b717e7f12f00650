/**
 * Moves a running API server and clients of etcd, which all call HAProxy, from etcd to a standby:
 *
 *   bun tests/conformance/kubernetes-takeover.ts
 *
 * It needs what kubernetes.ts needs, and haproxy on the PATH.
 *
 * An API server and clients in Go (`conformance/go/moving/`) call HAProxy, which checks `/readyz` of three members of
 * etcd and three of a standby, all with mutual TLS. The standby takes over under writes, and no client restarts. Every
 * acknowledged write must keep its revision. A watch of the API server and a watch of all keys must have every event
 * once. One lock is held throughout while others wait for it, and one is passed around: neither may have two holders,
 * and no session may end. The test waits for longer than a session's TTL both behind the fence and after the takeover.
 */
import { deepEqual, equal, ok } from "node:assert/strict";
import { join } from "node:path";
import { $ } from "bun";
import { EXECUTABLE, realEtcd, TOOLS } from "../harness/programs.ts";
import type { LoggedProcess } from "../harness/processes.ts";
import { waitFor } from "../harness/waiting.ts";
import { Load } from "../system/load/load.ts";
import { buildTakeoverPrograms, report } from "./cases.ts";
import { MACHINES, poll, type ControlPlane } from "./control-plane.ts";
import { runIsolated } from "./isolated.ts";
import { KubernetesApi, type KubernetesObject, type Watch } from "./kubernetes-api.ts";

const PORTS = { etcd: 2379, standby: 3379, standbyPeers: 3380 } as const;
/** On machine 0. HAProxy passes TLS through, and the certificates of all members have this address. */
const BALANCER = "127.0.0.1:4379";
const SESSION_SECONDS = 30;
/** A lease that is renewed at the wrong cluster ends within this time. */
const OVER_A_SESSION_MS = (SESSION_SECONDS + 3) * 1000;
const WRITERS = 4;

function addresses(plane: ControlPlane, port: number): readonly string[] {
  return MACHINES.map((n) => `${plane.addressOf(n)}:${port}`);
}

/** Each member has the flags and certificates of the etcd on its machine, with other ports and another directory. */
async function startStandby(plane: ControlPlane): Promise<void> {
  const peers = addresses(plane, PORTS.standbyPeers).map((address, n) => `control-${n}=https://${address}`);
  for (const n of MACHINES) {
    const flags = (await plane.flagsOf(n, "etcd"))
      .filter((flag) => !/^--(initial-cluster|data-dir|listen-metrics-urls)/.test(flag))
      .map((flag) =>
        flag.replaceAll(":2379", `:${PORTS.standby}`).replace(":2380", `:${PORTS.standbyPeers}`),
      );
    const own = [`--data-dir=standby-${n}`, `--initial-cluster=${peers.join()}`];
    plane.run(n, "standby", [EXECUTABLE, "etcd", ...flags, ...own]);
  }
}

async function startBalancer(plane: ControlPlane, tls: string): Promise<void> {
  await Bun.write(`${tls}/check.pem`, await $`cat ${tls}/tls.crt ${tls}/tls.key`.text());
  const servers = (["etcd", "standby"] as const).flatMap((side) =>
    addresses(plane, PORTS[side]).map((address, n) => `server ${side}-${n} ${address}`),
  );
  const configuration = `
    global
      maxconn 1000
    listen store
      bind ${BALANCER}
      mode tcp
      balance roundrobin
      timeout connect 2s
      timeout client 1h
      timeout server 1h
      timeout check 5s
      option redispatch
      option httpchk GET /readyz
      default-server check check-ssl ca-file ${tls}/ca.crt crt ${tls}/check.pem inter 500ms rise 1 fall 2
      ${servers.join("\n")}\n`;
  await Bun.write(join(plane.directory, "haproxy.cfg"), configuration);
  const haproxy = plane.run(0, "haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"]);
  // HAProxy takes a server for ready until its first check.
  for (const n of MACHINES) await untilPrinted(haproxy, new RegExp(`standby-${n} is DOWN.*code: 503`));
}

async function untilPrinted(program: LoggedProcess, text: RegExp): Promise<void> {
  await waitFor(`${text} is printed`, () => !program.isRunning || text.test(program.output()));
  ok(text.test(program.output()), program.output());
}

/** Resolves to its last line. */
async function expectSuccess(name: string, program: LoggedProcess): Promise<string> {
  await waitFor(`${name} ends`, () => !program.isRunning);
  const { code, output } = await program.ended;
  equal(code, 0, `${name}: ${output.slice(-1000)}`);
  return output.slice(output.lastIndexOf("\n") + 1);
}

/** Creates objects until it is disposed. */
function startWriters(api: KubernetesApi, acknowledged: KubernetesObject[]): AsyncDisposable {
  const load = new Load();
  let count = 0;
  for (let writer = 0; writer < WRITERS; writer++)
    load.repeat(50, () =>
      api.createConfigMap(`written-${count++}`).then(
        (created) => acknowledged.push(created),
        () => {},
      ),
    );
  return { [Symbol.asyncDispose]: () => load.stop() };
}

/** Reads the members themselves, because the API server's cache could hide a loss. */
async function expectStored(
  plane: ControlPlane,
  acknowledged: readonly KubernetesObject[],
  watch: Watch,
): Promise<void> {
  const prefix = "/registry/configmaps/default/";
  const textOf = ({ metadata }: KubernetesObject): string =>
    `${prefix}${metadata.name} ${metadata.resourceVersion}`;
  for (const address of addresses(plane, PORTS.standby)) {
    const get = ["get", prefix, "--prefix", "--sort-by=MODIFY", "--write-out=json"];
    const { kvs } = JSON.parse(await plane.etcdctlAt(address, ...get));
    const stored: readonly string[] = kvs.map(
      (kv: { readonly key: string; readonly mod_revision: number }) => `${atob(kv.key)} ${kv.mod_revision}`,
    );
    deepEqual([...new Set(acknowledged.map(textOf)).difference(new Set(stored))], []);
    await waitFor("the watch has all writes", () => watch.hasEnded() || watch.events.length >= stored.length);
    ok(!watch.hasEnded(), "the API server has ended the watch");
    deepEqual(
      watch.events.map(({ object }) => textOf(object)),
      stored,
    );
  }
}

async function run(plane: ControlPlane): Promise<void> {
  const { kubeconfig, version } = await plane.configure();
  const passed = (what: string): void => report(`Kubernetes ${version} behind HAProxy: ${what}`, null);
  const api = await KubernetesApi.create(kubeconfig);
  const tls = await plane.clientCertificates();
  const standby = [`--tls=${tls}`, `--address=${addresses(plane, PORTS.standby).join()}`];
  const sides = [
    addresses(plane, PORTS.etcd)
      .map((address) => `https://${address}`)
      .join(),
    `--source-cacert=${tls}/ca.crt`,
    `--source-cert=${tls}/tls.crt`,
    `--source-key=${tls}/tls.key`,
    ...standby,
  ];
  const untilEqual = (revision: number): Promise<boolean> =>
    poll(`both sides are equal at revision ${revision}`, async () => {
      const { equalRevision } = await $`${EXECUTABLE} follow status ${standby} --json`.json();
      return equalRevision >= revision;
    });

  plane.program = await realEtcd();
  await startStandby(plane);
  await plane.start([0]);
  await plane.add(1);
  await plane.add(2);
  // An empty cluster is ready, so it must be a standby before HAProxy knows it.
  const follower = plane.run(1, "follower", [EXECUTABLE, "follow", "run", ...sides, "--compare-every=2s"]);
  await untilEqual(1);
  await startBalancer(plane, tls);
  const flags = (await plane.flagsOf(0, "kube-apiserver")).filter(
    (flag) => !flag.startsWith("--etcd-servers="),
  );
  plane.run(0, "kube-apiserver", ["kube-apiserver", ...flags, `--etcd-servers=https://${BALANCER}`]);
  await poll("the API server is ready", () => api.call("GET", "/readyz"));

  const watch = await api.watchConfigMaps((await api.listConfigMaps()).metadata.resourceVersion);
  const clients = plane.run(0, "clients", [
    join(TOOLS, "moving"),
    `https://${BALANCER}`,
    tls,
    `${SESSION_SECONDS}`,
  ]);
  const acknowledged: KubernetesObject[] = [];
  const progress = async (count: number): Promise<void> => {
    const turns = (): number => clients.output().match(/^turn$/gm)?.length ?? 0;
    const goal = { writes: acknowledged.length + count, turns: turns() + count };
    await waitFor("writes are acknowledged", () => acknowledged.length >= goal.writes);
    await waitFor("the lock is passed on", () => !clients.isRunning || turns() >= goal.turns);
    ok(clients.isRunning, clients.output().slice(-1000));
  };
  {
    await using _ = startWriters(api, acknowledged);
    await progress(20);
    await untilEqual(Number(acknowledged.at(-1)?.metadata.resourceVersion));
    passed("a standby follows etcd under writes");

    const command = [EXECUTABLE, "follow", "takeover", ...sides, "--yes"];
    const takeover = plane.run(1, "takeover", command);
    await untilPrinted(takeover, /Stop every member of the source/);
    await Bun.sleep(OVER_A_SESSION_MS);
    ok(takeover.isRunning, `the takeover has not waited for etcd: ${takeover.output()}`);
    const stopping = Promise.all(MACHINES.map((n) => plane.stop([n])));
    // The wait for a restart would outlast the sessions. etcd can drain for 14 s, so the confirmation does not wait for its end either.
    await untilPrinted(takeover, /^Waiting: (?!.*still accepts)/m);
    const stopped = `--stopped=${MACHINES.map((n) => `control-${n}`).join()}`;
    const confirmation = plane.run(1, "confirmation", [...command, stopped]);
    await stopping;
    const stoppedAtMs = performance.now();
    await expectSuccess("the confirmed takeover", confirmation);
    await progress(1);
    passed(`writes and locks go on ${Math.round(performance.now() - stoppedAtMs)} ms after etcd has stopped`);
    await expectSuccess("the follower", follower);
    await Bun.sleep(OVER_A_SESSION_MS);
    await progress(20);
  }
  clients.signal("SIGTERM");
  passed(`of etcd's Go client, ${await expectSuccess("the Go client", clients)}`);
  await poll("the API server is ready", () => api.call("GET", "/readyz"));
  await expectStored(plane, acknowledged, watch);
  passed(`${acknowledged.length} objects are kept and watched in order, without a restart of the API server`);
}

await runIsolated({
  name: "Kubernetes behind HAProxy",
  programs: ["haproxy"],
  build: buildTakeoverPrograms,
  run,
});
