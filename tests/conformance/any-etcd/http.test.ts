/** Health checks and metrics. With ETCD=host:port of a new etcd, the tests judge it instead of RaftKV. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { httpService } from "../../../src/api/http/http-service.ts";
import { healthEndpointHandlersByPath, type HealthSource } from "../../../src/api/http/probes.ts";
import { serverProblems } from "../../../src/health/problems.ts";
import { serverStatus } from "../../cli/fake-server.ts";
import { waitFor } from "../../harness/waiting.ts";
import { bytes } from "./etcd-api.ts";
import { EtcdTarget, IS_ETCD, onlyRaftKv } from "./etcd-target.ts";

let cluster: EtcdTarget;

beforeAll(async () => {
  cluster = await EtcdTarget.start();
});

afterAll(() => cluster.close());

/** Resolves to the status and the body. */
async function get(path: string, id = 0): Promise<readonly [status: number, body: string]> {
  const response = await fetch(`http://${cluster.addressOf(id)}${path}`, { keepalive: false });
  return [response.status, await response.text()];
}

/** Resolves to the values of a server by name and labels. Fails for a line that Prometheus would not understand. */
async function metrics(id = 0): Promise<ReadonlyMap<string, number>> {
  const [, text] = await get("/metrics", id);
  const values = new Map<string, number>();
  const types = new Map<string, string>();
  for (const line of text.trimEnd().split(/\n+/)) {
    const [, kind, name = "", rest = ""] = /^# (HELP|TYPE) (\w+) (.+)$/.exec(line) ?? [];
    if (kind === "TYPE") types.set(name, rest);
    if (kind !== undefined) continue;
    const [, sample = "", family = "", , value] =
      /^((\w+?)(?:_bucket|_sum|_count)?(\{\w+="[^"]*"(?:,\w+="[^"]*")*\})?) ([\d.e+-]+)$/.exec(line) ?? [];
    expect([line, types.has(family) || types.has(sample.replace(/\{.*/, ""))]).toEqual([line, true]);
    expect(values.has(sample)).toBe(false);
    values.set(sample, Number(value));
  }
  return values;
}

async function hexIdOf(server: number): Promise<string> {
  return BigInt((await cluster.client(server).call("Maintenance/Status")).header.member_id).toString(16);
}

test("etcd's dashboards and alerts find their metrics", async () => {
  const client = cluster.client();
  await client.call("KV/Put", { key: bytes("k") });
  // A follower answers the put before it has applied it, but not this read.
  await client.call("KV/Range", { key: bytes("k") });
  const values = await metrics();
  const call = 'grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put"';
  const names = new Set(Array.from(values.keys(), (name) => name.replace(/\{.*/, "")));
  const expected = [
    "etcd_server_id",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_failed_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "process_resident_memory_bytes",
    "process_cpu_seconds_total",
    "process_open_fds",
    "process_start_time_seconds",
    "process_max_fds",
    "etcd_cluster_version",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_network_known_peers",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_debugging_snap_save_total_duration_seconds_count",
    "etcd_snap_db_fsync_duration_seconds_count",
    "etcd_snap_db_save_total_duration_seconds_count",
    "etcd_server_range_duration_seconds_count",
  ];
  expect(expected.filter((name) => !names.has(name))).toEqual([]);
  expect(values.get("etcd_server_has_leader")).toBe(1);
  expect(values.get("etcd_debugging_mvcc_keys_total")).toBe(1);
  for (const name of ["committed", "applied"]) {
    expect(values.get(`etcd_server_proposals_${name}_total`)).toBeGreaterThan(1);
  }
  await waitFor("an fsync is counted", async () => {
    return ((await metrics()).get("etcd_disk_wal_fsync_duration_seconds_count") ?? 0) > 0;
  });
  if (IS_ETCD) return;
  expect(values.get(`grpc_server_started_total{${call}}`)).toBe(1);
  expect(values.get(`grpc_server_handled_total{${call},grpc_code="OK"}`)).toBe(1);
  expect(values.get(`grpc_server_handling_seconds_count{${call}}`)).toBe(1);
});

onlyRaftKv.test("etcd's alerts see no calls between servers, and no waits for a lock", async () => {
  await cluster.client().call("Lock/Lock", { name: bytes("lock") });
  const series = (await Promise.all([0, 1, 2].map((id) => metrics(id)))).flatMap((all) =>
    Array.from(all, ([name, value]) => `${name} ${value}`),
  );
  const count = (pattern: RegExp): number => series.filter((name) => pattern.test(name)).length;
  expect(count(/^grpc_server_.*"(?:AppendEntries|RequestVote|ReadIndex|Forward|Publish)"/)).toBe(0);
  expect(count(/^grpc_server_started_total.*"Lock"\} [1-9]/)).toBe(1);
  expect(count(/_seconds_bucket.*"Lock"/)).toBe(0);
  await cluster.client().call("KV/DeleteRange", { key: bytes("lock/"), range_end: bytes("lock0") });
});

test("operations, leases and watches are counted", async () => {
  const before = await metrics();
  const growth = async (): Promise<readonly number[]> => {
    const now = await metrics();
    const names = [
      "mvcc_put_total",
      "mvcc_delete_total",
      "mvcc_txn_total",
      "debugging_lease_granted_total",
      "debugging_mvcc_events_total",
      "debugging_mvcc_watcher_total",
      "debugging_mvcc_watch_stream_total",
      "debugging_mvcc_slow_watcher_total",
    ];
    return names.map((name) => (now.get(`etcd_${name}`) ?? NaN) - (before.get(`etcd_${name}`) ?? NaN));
  };
  const body = JSON.stringify({ create_request: { key: btoa("a") } });
  const watch = await fetch(`http://${cluster.addressOf(0)}/v3/watch`, { method: "POST", body });
  const client = cluster.client();
  await client.call("KV/Txn", { success: ["a", "b"].map((key) => ({ request_put: { key: bytes(key) } })) });
  await client.call("KV/DeleteRange", { key: bytes("a") });
  await client.call("Lease/LeaseGrant", { TTL: 600 });
  expect(await growth()).toEqual([2, 1, 1, 1, 2, 1, 1, 0]);
  await watch.body?.cancel();
  await waitFor("the watch has ended", async () => (await growth()).join(" ") === "2 1 1 1 2 0 0 0");
});

test("probes list their checks, leave some out, and run single ones", async () => {
  const [, verbose] = await get("/readyz?verbose&exclude=non_learner&exclude=unknown");
  expect(verbose.split("\n").toSorted()).toEqual([
    "",
    "[+]data_corruption ok",
    "[+]linearizable_read ok",
    "[+]serializable_read ok",
    "ok",
  ]);
  expect(await get("/livez?verbose")).toEqual([200, "[+]serializable_read ok\nok\n"]);
  expect(await get("/readyz/non_learner?verbose")).toEqual([200, "[+]non_learner ok\nok\n"]);
  expect(await get("/readyz/unknown")).toEqual([404, "404 page not found\n"]);
  expect((await metrics()).get('etcd_server_healthcheck{name="non_learner",type="readyz"}')).toBe(1);
});

const answerTo = async (source: Partial<HealthSource>, path: string, query = ""): Promise<unknown> => {
  const response = await healthEndpointHandlersByPath({ problems: () => [], ...source }).get(path)?.(
    new URLSearchParams(query),
  );
  return [response?.status, await response?.text()];
};

test("a learner is healthy but not ready, and a member that cannot read is neither", async () => {
  const [learner, cutOff] = [{ isLearner: () => true }, { read: async () => "timed out" }];
  expect(await answerTo(learner, "/readyz")).toEqual([
    503,
    expect.stringContaining("[-]non_learner failed: not supported for learner\n"),
  ]);
  expect(await answerTo(learner, "/readyz", "exclude=non_learner")).toEqual([200, "ok\n"]);
  expect(await answerTo(learner, "/health")).toEqual([200, '{"health":"true","reason":""}']);
  expect(await answerTo(cutOff, "/readyz/linearizable_read")).toEqual([
    503,
    "[-]linearizable_read failed: timed out\n\n",
  ]);
  expect(await answerTo(cutOff, "/health")).toEqual([
    503,
    '{"health":"false","reason":"RANGE ERROR:timed out"}',
  ]);
});

onlyRaftKv.longTest("a value counts as traffic of clients and of servers", async () => {
  const { id } = await cluster.leader();
  const client = cluster.client(id);
  // A starting member has none of these metrics yet.
  await client.call("KV/Range", { key: bytes("large") });
  const value = Buffer.alloc(500_000);
  await client.call("KV/Put", { key: bytes("large"), value });
  await client.call("KV/Range", { key: bytes("large") });
  const copies = async (server: number, name: string) => {
    return Math.floor(((await metrics(server)).get(name) ?? 0) / value.length);
  };
  const follower = (id + 1) % 3;
  await waitFor("a follower has the value", async () => {
    return (
      (await copies(follower, `etcd_network_peer_received_bytes_total{From="${await hexIdOf(id)}"}`)) > 0
    );
  });
  expect(
    await copies(id, `etcd_network_peer_sent_bytes_total{To="${await hexIdOf(follower)}"}`),
  ).toBeGreaterThan(0);
  expect(await copies(id, "etcd_network_client_grpc_received_bytes_total")).toBe(1);
  expect(await copies(id, "etcd_network_client_grpc_sent_bytes_total")).toBe(1);
});

onlyRaftKv.test("a message counts once, whatever its size", async () => {
  const call = '{grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Range"}';
  for (const size of [1, 20_000, 500_000]) {
    await cluster.client().call("KV/Put", { key: bytes("sized"), value: Buffer.alloc(size) });
    await cluster.client().call("KV/Range", { key: bytes("sized") });
  }
  const values = await metrics();
  const counts = ["msg_received", "msg_sent", "started"].map((name) =>
    values.get(`grpc_server_${name}_total${call}`),
  );
  expect(counts[2]).toBeGreaterThan(2);
  expect(new Set(counts).size).toBe(1);
});

test("a compaction is timed", async () => {
  const { header } = await cluster.client().call("KV/Put", { key: bytes("k") });
  await cluster.client().call("KV/Compact", { revision: header.revision });
  await waitFor("its steps and its end are counted", async () => {
    const values = await metrics();
    return ["pause", "total"].every(
      (name) =>
        (values.get(`etcd_debugging_mvcc_db_compaction_${name}_duration_milliseconds_count`) ?? 0) > 0,
    );
  });
});

onlyRaftKv.test("a leader counts its own election as a change of the leader", async () => {
  const values = await metrics((await cluster.leader()).id);
  expect(values.get("etcd_server_leader_changes_seen_total")).toBeGreaterThan(0);
});

test("a server that probes ask is alive, ready, and says its version", async () => {
  expect(await get("/livez")).toEqual([200, "ok\n"]);
  expect(await get("/readyz")).toEqual([200, "ok\n"]);
  const [status, health] = await get("/health?exclude=NOSPACE&serializable=true");
  expect([status, JSON.parse(health).health]).toEqual([200, "true"]);
  const [, version] = await get("/version");
  expect(JSON.parse(version)).toMatchObject({
    etcdserver: expect.stringMatching(/^3\.7\.\d+$/),
    etcdcluster: "3.7.0",
    storage: "3.7.0",
  });
  expect((await get("/v2/keys"))[0]).toBe(404);
});

test("P11: a server whose disk hangs is alive, but neither healthy nor ready", async () => {
  const handle = httpService({
    version: "",
    listenHosts: [],
    problems: () => serverProblems(serverStatus({ leaderId: 0, stall: "disk" })),
    metrics: () => [],
    serveGrpc: () => {},
  });
  const { server: connection } = createMemorySocketPair({});
  const request = {
    method: "GET",
    header: () => null,
    headerNames: () => [],
    body: bytes(""),
    connection,
    responseEvents: connection,
    chargeMemory() {},
    abortUnread() {},
  };
  const targets = ["/health", "/readyz", "/livez", "/health?serializable=true"];
  const responses = await Promise.all(targets.map(async (target) => handle({ ...request, target })));
  expect(responses.map(({ status }) => status)).toEqual([503, 503, 200, 200]);
});

test("properties that every object has are not paths", async () => {
  const handle = httpService({
    version: "",
    listenHosts: [],
    problems: () => [],
    metrics: () => [],
    serveGrpc: () => {},
  });
  const { server: connection } = createMemorySocketPair({});
  for (const target of ["constructor", "toString", "__proto__"]) {
    const [body, exchange] = [Buffer.alloc(0), connection];
    const request = {
      method: "GET",
      target,
      header: () => null,
      headerNames: () => [],
      body,
      connection,
      responseEvents: exchange,
      chargeMemory() {},
      abortUnread() {},
    };
    expect([target, (await handle(request)).status]).toEqual([target, 404]);
  }
});

onlyRaftKv.longTest("a server without a majority is alive, but not ready", async () => {
  const { id } = await cluster.leader();
  const others = [0, 1, 2].filter((other) => other !== id);
  const peer = `etcd_network_peer_sent_failures_total{To="${await hexIdOf(others[0] ?? 0)}"}`;
  expect((await metrics(id)).get("etcd_server_is_leader")).toBe(1);
  await cluster.deployment.kill(others);
  await waitFor("the server notices", async () => (await get("/readyz", id))[0] === 503);
  expect((await get("/health", id))[0]).toBe(503);
  expect((await get("/health?serializable=true", id))[0]).toBe(200);
  expect(await get("/livez", id)).toEqual([200, "ok\n"]);
  const values = await metrics(id);
  expect([values.get("etcd_server_has_leader"), values.get("etcd_server_is_leader")]).toEqual([0, 0]);
  expect(values.get(peer)).toBeGreaterThan(0);
});

test("requests for metrics that arrive together are answered in separate turns of the event loop", async () => {
  const events: string[] = [];
  const metrics = (): [] => {
    events.push("metrics");
    setImmediate(() => events.push("turn"));
    return [];
  };
  const handle = httpService({
    version: "",
    listenHosts: [],
    problems: () => [],
    metrics,
    serveGrpc: () => {},
  });
  const { server: connection } = createMemorySocketPair({});
  const request = {
    method: "GET",
    target: "/metrics",
    header: () => null,
    headerNames: () => [],
    body: bytes(""),
    connection,
    responseEvents: connection,
    chargeMemory() {},
    abortUnread() {},
  };
  await Promise.all([handle(request), handle(request)]);
  expect(events.slice(0, 3)).toEqual(["metrics", "turn", "metrics"]);
});
