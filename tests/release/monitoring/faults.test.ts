/** Real members have faults, and a real Prometheus scrapes them. Each test names all alerts that may fire. */
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { CAN_INJECT } from "../../harness/failing-disk.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { needs } from "../../needs.ts";
import { CHART } from "../rendering.ts";
import { ADDED, everywhere, MEMBERS, MonitoredSite, renderMonitoring, TESTED } from "./monitored-site.ts";
import type { Labels } from "./prometheus.ts";

const CAN_RUN =
  CAN_INJECT && ["prometheus", "promtool", "helm", "go"].every((tool) => Bun.which(tool) !== null);
const { longTest } = needs("Prometheus, Helm, Go and strace", CAN_RUN);

let cluster: Deployment;
let site: MonitoredSite;

beforeLongTests(async () => {
  cluster = await Deployment.create({ style: "etcd" });
  if (CAN_RUN) site = await MonitoredSite.start(cluster);
});

afterLongTests(() => cluster.close());

function put(n: number, key: string = "k", bytes: number = 1): Promise<unknown> {
  return cluster.call(n, "kv/put", { key: btoa(key), value: btoa("v".repeat(bytes)) });
}

function putPatiently(n: number, key?: string, bytes?: number): Promise<unknown> {
  return waitFor("a put succeeds", () => put(n, key, bytes));
}

/** Waits until every one of these members knows the leader, and resolves to the leader. */
function leaderOf(members: readonly number[]): Promise<number> {
  return waitFor("the members agree on a leader", async () => {
    const all = await Promise.all(members.map((n) => cluster.status(n)));
    const at = all.findIndex(
      ({ id, role }) => role === "leader" && all.every(({ leaderId }) => leaderId === id),
    );
    return members[at];
  });
}

const allBut = (n: number): readonly number[] => MEMBERS.filter((other) => other !== n);

function scraped(query: string): Promise<unknown> {
  return waitFor(query, async () => (await site.prometheus.query(query)).length > 0);
}

longTest("a dead member raises an alert that names it, also without a target, until it returns", async () => {
  const timeline = await site.install();
  const dead = await leaderOf(MEMBERS);
  await cluster.kill([dead]);
  await leaderOf(allBut(dead));
  // The wait of the alert must survive the loss of the target: neither state lasts long enough by itself.
  await timeline.hold(2);
  site.dropTarget(dead);
  await timeline.hold(2);
  await timeline.expectFired(everywhere("RaftKVMemberDown"));
  await waitFor("the running Prometheus names the pod", async () =>
    (await site.prometheus.alerts()).some(
      ({ labels, annotations }) =>
        labels["alertname"] === "RaftKVMemberDown" &&
        annotations["description"]?.includes(`(raftkv-${dead})`),
    ),
  );
  await timeline.hold(20);
  await site.startPod(dead);
  await timeline.hold(1);
  await timeline.expectFired(everywhere("RaftKVMemberDown"));
  await timeline.expectResolved();
});

longTest("a member that hangs counts as down", async () => {
  await site.install();
  cluster.pause(((await leaderOf(MEMBERS)) + 1) % MEMBERS.length);
  await scraped('etcd_network_active_peers{job="raftkv-headless"} == 0');
});

longTest("a lost majority raises an alert, and so does the loss of all targets", async () => {
  const timeline = await site.install();
  await cluster.kill([1, 2]);
  await scraped('etcd_server_has_leader{namespace="storage",instance="raftkv-0"} == 0');
  await timeline.hold(2);
  await timeline.expectFired(everywhere("RaftKVNoMajority"));
  await cluster.kill([0]);
  for (const n of MEMBERS) site.dropTarget(n);
  await timeline.hold(2);
  await timeline.expectFired(everywhere("RaftKVNoMajority", "RaftKVAllMembersDown"));
});

longTest(
  "a rollout raises no alert, although it stops the leader each time, and addresses change",
  async () => {
    const timeline = await site.install();
    for (let restarts = 0; restarts < 4; restarts++) {
      const n = await leaderOf(MEMBERS);
      await cluster.stop([n]);
      await putPatiently(await leaderOf(allBut(n)));
      await timeline.hold(2);
      if (restarts < 2) site.dropTarget(n);
      await site.startPod(n);
      await timeline.hold(0.5);
    }
    await timeline.hold(20);
    await timeline.expectFired([]);
  },
);

longTest("scaling up and down raises no alert, except in the job that lacks the new member", async () => {
  const timeline = await site.install();
  const { member } = (await waitFor("a member is added", () =>
    cluster.call(0, "cluster/member/add", { peerURLs: [cluster.peerUrl(ADDED)] }),
  )) as { member: { ID: string } };
  await timeline.hold(2);
  await site.startPod(ADDED, "--initial-cluster-state=existing");
  await timeline.hold(20);
  await cluster.stop([ADDED]);
  await timeline.hold(1);
  site.dropTarget(ADDED);
  await waitFor("the member is removed", () => cluster.call(0, "cluster/member/remove", { ID: member.ID }));
  await timeline.hold(20);
  await timeline.expectFired([{ alertname: "RaftKVMemberNotScraped", rules: "file", job: "kv" }]);
  await timeline.expectResolved();
});

longTest("leaders that fail again and again raise an alert", async () => {
  const timeline = await site.install();
  for (let failures = 0; failures < 3; failures++) {
    const n = await leaderOf(MEMBERS);
    cluster.pause(n);
    await leaderOf(allBut(n));
    cluster.resume(n);
    await putPatiently(n);
    await timeline.hold(3);
  }
  await timeline.expectFired(everywhere("RaftKVFrequentElections"));
});

longTest("a member that crashes between scrapes raises an alert", async () => {
  const timeline = await site.install();
  const follower = ((await leaderOf(MEMBERS)) + 1) % MEMBERS.length;
  for (let crashes = 0; crashes < 3; crashes++) {
    await cluster.kill([follower]);
    await site.startPod(follower);
    await timeline.hold(1);
  }
  await timeline.expectFired(everywhere("RaftKVMemberCrashing"));
});

longTest("a slow disk raises an alert", async () => {
  const timeline = await site.install();
  const delay = ["--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_exit=150ms"];
  const tracer = cluster.spawn("strace", ["strace", "-f", `--attach=${cluster.process(0).pid}`, ...delay]);
  await waitFor("the member logs its slow disk", async () => {
    await put(0);
    return cluster.process(0).output().includes("slow fsync");
  });
  await timeline.hold(11);
  await tracer.stop("SIGTERM");
  await timeline.expectFired(everywhere("RaftKVDiskSlow"));
});

longTest(
  "the quota raises alerts before and after it is reached, and so do failed writes among many reads",
  async () => {
    const timeline = await site.install("--quota-backend-bytes=1000000");
    await putPatiently(0, "large", 920_000);
    await timeline.hold(6);
    await timeline.expectFired(everywhere("RaftKVQuotaAlmostFull"));
    await expect(put(0, "more", 100_000)).rejects.toThrow("database space exceeded");
    for (let reads = 0; reads < 50; reads++) await cluster.call(0, "kv/range", { key: btoa("k") });
    await timeline.repeat(11);
    await timeline.expectFired(
      everywhere("RaftKVQuotaAlmostFull", "RaftKVQuotaExceeded", "RaftKVCallsFailing"),
    );
  },
);

longTest("the mistakes of a client raise no alert", async () => {
  const timeline = await site.install();
  await expect(put(0, "")).rejects.toThrow("key is not provided");
  await expect(cluster.call(0, "lease/revoke", { ID: 7 })).rejects.toThrow("lease not found");
  await timeline.repeat(20);
  await timeline.expectFired([]);
});

interface Dashboard {
  readonly panels: readonly { readonly targets?: readonly { readonly expr: string }[] }[];
  readonly templating: { readonly list: readonly { name: string; type: string; query: string }[] };
}

/** Resolves to the queries as Grafana sends them, if the user picks `choices` from its menus. */
async function queriesOf({ panels, templating }: Dashboard, choices: Labels): Promise<readonly string[]> {
  const values = new Map([["__rate_interval", "1m"]]);
  const expand = (query: string): string =>
    query.replaceAll(/\$(\w+)/g, (whole, name: string) => values.get(name) ?? whole);
  for (const { name, type, query } of templating.list) {
    if (type === "constant") values.set(name, query);
    if (type !== "query") continue;
    const [, selector = "", label = ""] = /^label_values\((.+), (\w+)\)$/.exec(expand(query)) ?? [];
    const menu = new Set(
      (await site.prometheus.query(selector)).flatMap(({ metric }) => metric[label] ?? []),
    );
    expect(menu).not.toContain("etcd");
    if (menu.size > 0) expect(menu).toContain(choices[name] ?? "");
    values.set(name, choices[name] ?? "");
  }
  return panels.flatMap(({ targets = [] }) => targets.map(({ expr }) => expand(expr)));
}

longTest("every query of the dashboard has data, and only of the chosen cluster", async () => {
  await site.install();
  const agent = cluster.spawn("agent", [
    EXECUTABLE,
    "backup",
    "run",
    "archive",
    "--address",
    cluster.clientAddress(0),
  ]);
  const file: Dashboard = await Bun.file(`${CHART}/dashboard.json`).json();
  const [ofChart = ""] = (await renderMonitoring(TESTED)).flatMap(
    ({ data }) => data?.["storage.raftkv.json"] ?? [],
  );
  const queries = [
    ...(await queriesOf(JSON.parse(ofChart) as Dashboard, {})),
    ...(await queriesOf(file, { job: "raftkv-headless", namespace: "storage" })),
    ...(await queriesOf(file, { job: "kv" })),
  ];
  expect(queries.length).toBeGreaterThan(60);
  for (const query of queries) {
    for (const [selector] of query.matchAll(/\b(raftkv|etcd|grpc_server|process)_\w+(\{.*?\})?/g))
      expect(selector).toMatch(/job="(raftkv-headless",namespace="storage"|kv",namespace="")/);
    await waitFor(query, async () => {
      await put(0);
      return (await site.prometheus.query(query)).some(({ value }) => Number.isFinite(Number(value[1])));
    });
  }
  await agent.stop("SIGKILL");
});
