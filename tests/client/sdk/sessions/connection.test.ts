import { expect, test } from "bun:test";
import { pause } from "../../../../src/base/clock.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { RETRY_IDS_HEADER } from "../../../../src/net/wire/client-call.ts";
import type { FailoverConnection } from "../../../../src/client/core/connection.ts";
import { RPCS } from "../../../../src/client/core/rpcs.ts";
import type { CallOptions } from "../../../../src/client/sdk/types.ts";
import { NO_LEASE, type Refusal } from "./model-store.ts";
import { DENIED, LOST_ANSWER, ScriptedServers, WITHOUT_LEADER } from "./scripted-servers.ts";

const read = (connection: FailoverConnection, options?: CallOptions) =>
  connection.read(RPCS.range, {}, connection.newTimeBudget(options));
const write = (connection: FailoverConnection, options?: CallOptions) =>
  connection.write(RPCS.put, {}, connection.newTimeBudget(options));

const OVERLOADED = { code: STATUS.resourceExhausted, details: "too many", reason: "overloaded" };
const BAD_TOKEN = { code: STATUS.unauthenticated, details: "bad token", reason: "invalidToken" };
const LOGIN = { account: { name: "u", password: "p" } };

test("C1: writes share a connection, and each names the oldest one without an answer", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  await servers.resultOf(Promise.all([write(connection), write(connection)]), 5);
  await servers.resultOf(write(connection), 2);
  expect(servers.calls).toEqual(["a WhoAmI", "a Put 1/1/", "a Put 2/1/", "a Put 3/3/"]);
  connection.close();
  expect([await servers.codeOf(read(connection)), servers.a.connections, servers.timers.size]).toEqual([
    "closed",
    0,
    0,
  ]);
  expect(servers.calls).toHaveLength(4);
});

test.each<[string, Refusal, string, string[]]>([
  ["a lost answer", LOST_ANSWER, "ok", ["b WhoAmI", "b MemberList", "b Put 1/1/1"]],
  ["no leader", WITHOUT_LEADER, "ok", ["b WhoAmI", "b MemberList", "b Put 1/1/"]],
  ["overload", OVERLOADED, "ok", ["a Put 1/1/"]],
  ["a forgotten answer", { ...LOST_ANSWER, reason: "answerLost" }, "unknownOutcome", []],
  ["a denial", DENIED, "permissionDenied", []],
  ["a demand for a login", BAD_TOKEN, "unauthenticated", []],
])("C1: what follows a write that meets %s", async (_, refusal, code, calls) => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  await servers.resultOf(read(connection));
  servers.a.refuse("Put", refusal, 1);
  expect([await servers.codeOf(write(connection), 20), servers.calls.slice(3)]).toEqual([code, calls]);
  expect(servers.a.connections + servers.b.connections).toBe(1);
});

test.each<[string, (server: ScriptedServers["b"]) => unknown, string, number]>([
  ["denies it", (server) => server.refuse("Put", DENIED), "unknownOutcome", 1],
  ["has the verdict of the log", (server) => server.refuse("Put", NO_LEASE), "leaseExpired", 1],
  ["has another scope", (server) => (server.identity = { retryScope: "other" }), "unknownOutcome", 0],
  ["has no scope", (server) => (server.identity = {}), "ok", 0],
  ["is etcd", (server) => (server.identity = null), "ok", 0],
  ["is of another cluster", (server) => (server.clusterId = 2n), "ok", 0],
])("C2: a write in doubt, at a next server that %s", async (_, prepare, code, sent) => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  await servers.resultOf(read(connection));
  servers.a.refuse("Put", LOST_ANSWER, 1);
  prepare(servers.b);
  expect([await servers.codeOf(write(connection)), servers.callsOf("b Put").length]).toEqual([code, sent]);
});

test.each([
  [LOST_ANSWER, "unknownOutcome", []],
  [WITHOUT_LEADER, "ok", ["b WhoAmI", "b Put"]],
])("C2: etcd gets a write again only if it had no effect: %j", async (refusal, code, calls) => {
  using servers = new ScriptedServers();
  for (const server of [servers.a, servers.b]) server.identity = null;
  servers.a.refuse("Put", refusal);
  expect([await servers.codeOf(write(servers.connect())), servers.calls]).toEqual([
    code,
    ["a WhoAmI", "a Put", ...calls],
  ]);
});

test("a member without a scope is asked again every two seconds, and is left if it has no leader", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  servers.a.identity = {};
  servers.a.refuse("MemberList", WITHOUT_LEADER);
  servers.b.identity = { user: "" };
  await servers.resultOf(write(connection));
  servers.b.identity = { retryScope: "scope" };
  await servers.resultOf(write(connection));
  await servers.pass(2000);
  await servers.resultOf(write(connection));
  expect(servers.callsOf("Put")).toEqual(["b Put", "b Put", "b Put 1/1/"]);
});

test.each(["WhoAmI", "MemberList"])("C2: a write whose time ends during %s is not sent", async (method) => {
  using servers = new ScriptedServers();
  servers.a.identity = {};
  servers.a.hang(method);
  expect([
    await servers.codeOf(write(servers.connect(), { timeoutMs: 100 })),
    servers.callsOf("Put"),
  ]).toEqual(["unavailable", []]);
});

test("a write waits for the watches that are starting", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  connection.pendingWatchStarts.add(pause(servers.clock, 100));
  const writing = write(connection);
  expect([await servers.codeOf(writing, 99), await servers.codeOf(writing)]).toEqual(["pending", "ok"]);
});

test("a call that is aborted or times out leaves the connection to the others", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  const abort = new AbortController();
  servers.a.hang("Range");
  servers.clock.setTimer(50, () => abort.abort());
  expect(await servers.codeOf(read(connection, { signal: abort.signal }))).toBe("aborted");
  expect(await servers.codeOf(read(connection, { timeoutMs: 100 }))).toBe("unavailable");
  servers.a.refuse("Range", LOST_ANSWER);
  expect(await servers.codeOf(read(connection, { timeoutMs: 8 }))).toBe("unavailable");
  expect(connection.currentEndpoint?.address).toBe("a");
});

test("attempts back off, and a timeout has the last cause", async () => {
  using servers = new ScriptedServers();
  servers.a.refuse("Range", OVERLOADED);
  expect(await servers.codeOf(read(servers.connect(), { timeoutMs: 1000 }), 1010)).toBe("overloaded");
  expect(servers.callsOf("Range")).toHaveLength(7);
});

test.each([
  [10_000, 9750],
  [1000, 900],
  [100, 75],
  [1000, 60],
])("C2: a write of %d ms that a rate refuses after %d ms is overloaded", async (timeoutMs, heldMs) => {
  using servers = new ScriptedServers();
  servers.a.before = (method) =>
    method === "Put" && pause(servers.clock, heldMs).then(() => Promise.reject(OVERLOADED));
  expect(await servers.codeOf(write(servers.connect(), { timeoutMs }), timeoutMs + 10)).toBe("overloaded");
});

test("C2: a rate refusal neither clears an earlier doubt nor covers a later attempt", async () => {
  using servers = new ScriptedServers();
  servers.a.refuse("Put", LOST_ANSWER);
  servers.b.refuse("Put", OVERLOADED);
  expect(await servers.codeOf(write(servers.connect(), { timeoutMs: 390 }))).toBe("unknownOutcome");
  servers.a.before = (method) => {
    if (method !== "Put") return;
    servers.a.hang("Put");
    throw OVERLOADED;
  };
  expect(await servers.codeOf(write(servers.connect(), { timeoutMs: 390 }))).toBe("unknownOutcome");
});

test("a client whose certificate is denied after `auth enable` logs in, and keeps its token at other denials", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect(LOGIN);
  servers.a.refuse("Authenticate", {
    code: STATUS.failedPrecondition,
    details: "etcdserver: authentication is not enabled",
  });
  await servers.resultOf(connection.logIn());
  servers.a.before = (method, metadata) =>
    method === "Put" && !metadata.has("token") && Promise.reject(DENIED);
  await servers.resultOf(write(connection));
  servers.a.refuse("Put", DENIED);
  await servers.pass(5000);
  expect(await servers.codeOf(write(connection))).toBe("permissionDenied");
  expect(servers.callsOf("Authenticate")).toHaveLength(2);
});

test("a command's first token is not sent with the login that replaces it", async () => {
  using servers = new ScriptedServers();
  servers.a.before = (method, metadata) =>
    method !== "WhoAmI" && metadata.get("token") === "first" && Promise.reject(BAD_TOKEN);
  await servers.resultOf(read(servers.connect({ ...LOGIN, metadataFor: () => ({ token: "first" }) })));
  expect(servers.calls.slice(1)).toEqual(["a Range", "a Authenticate", "a Range"]);
});

test("many waiting calls connect once in 50 ms, and leave no connection open", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  for (const server of [servers.a, servers.b]) server.refuse("", LOST_ANSWER);
  const reads = Array.from({ length: 50 }, (_, at) =>
    pause(servers.clock, 10 * at).then(() => read(connection, { timeoutMs: 490 })),
  );
  expect(await servers.outcomeOf(Promise.all(reads), 500)).toMatch(/^timed out: .*was reset/);
  expect([servers.calls.length, servers.a.connections + servers.b.connections]).toEqual([10, 0]);
});

test("a slow link gets more time in the second round of the addresses", async () => {
  using servers = new ScriptedServers();
  for (const server of [servers.a, servers.b])
    server.before = (method) => method === "WhoAmI" && pause(servers.clock, 1500);
  await servers.resultOf(read(servers.connect()), 4000);
  expect(servers.callsOf("WhoAmI")).toEqual(["a WhoAmI", "b WhoAmI", "a WhoAmI"]);
});

test("a connection that has failed is closed, and the next address is used", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  await servers.resultOf(read(connection));
  servers.a.state = "FAILED";
  await servers.resultOf(read(connection), 5);
  expect([servers.callsOf("Range"), servers.a.connections]).toEqual([["a Range", "b Range"], 0]);
});

test("C2: a write is not sent on a connection that has failed during its check", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  await servers.resultOf(read(connection));
  connection.currentEndpoint?.abandon();
  servers.b.before = (method) => method === "MemberList" && (servers.b.state = "FAILED");
  await servers.resultOf(write(connection));
  expect(servers.callsOf("Put")).toEqual(["a Put 1/1/"]);
});

test.each([
  ["1", "ok"],
  ["9", "clusterChanged"],
])("a client of cluster 1 meets a cluster that continues %s: %s", async (continues, code) => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  await servers.resultOf(read(connection));
  for (const server of [servers.a, servers.b])
    Object.assign(server, { clusterId: 2n, identity: { continues } });
  expect(await servers.codeOf(read(connection))).toBe(code);
});

test("a change of clusters is reported also if the other address is down", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  await servers.resultOf(read(connection));
  servers.a.clusterId = 2n;
  servers.b.refuse("", LOST_ANSWER);
  expect(await servers.codeOf(read(connection, { timeoutMs: 25 }))).toBe("clusterChanged");
});

test.each([
  [{ retryScope: "scope" }, "ok"],
  [{}, "ok"],
  [{ retryScope: "other" }, "invalidArgument"],
])("a second address with %j: %s", async (identity, code) => {
  using servers = new ScriptedServers();
  const connection = servers.connect();
  servers.b.identity = identity;
  await servers.resultOf(read(connection));
  expect([await servers.codeOf(connection.requireOneCluster()), servers.b.connections]).toEqual([code, 0]);
});

test("calls wait for a login, share the next one, and send it without the old token", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect(LOGIN);
  const seen: string[] = [];
  servers.a.before = async (method, metadata) => {
    seen.push(`${method} ${metadata.get("token") ?? "-"}`);
    if (method === "Put") await pause(servers.clock, 50);
    if (metadata.get("token") === "token 1") throw BAD_TOKEN;
  };
  await servers.resultOf(Promise.all([connection.logIn(), read(connection), write(connection)]));
  expect(seen.slice(1)).toEqual([
    "Authenticate -",
    "Range token 1",
    "Put token 1",
    "Authenticate -",
    "Range token 2",
    "Put token 2",
  ]);
});

test("C1: the ids of a write name its user", async () => {
  using servers = new ScriptedServers();
  const users: unknown[] = [];
  servers.a.identity = { retryScope: "scope", user: "c" };
  servers.a.before = (method, metadata) =>
    method === "Put" && users.push(metadata.get(RETRY_IDS_HEADER)?.split("/")[1]);
  for (const settings of [LOGIN, {}]) await servers.resultOf(write(servers.connect(settings)));
  expect(users).toEqual(["75", "63"]);
});

test.each([
  ["Range", 3],
  ["WhoAmI", 0],
])("a call whose %s is never admitted ends after %d logins", async (method, logins) => {
  using servers = new ScriptedServers();
  servers.a.refuse(method, BAD_TOKEN);
  expect([
    await servers.codeOf(read(servers.connect(LOGIN))),
    servers.callsOf("Authenticate").length,
  ]).toEqual(["unauthenticated", logins]);
});

test.each([
  [STATUS.failedPrecondition, "ok"],
  [STATUS.unauthenticated, "unauthenticated"],
])("a login with the status %d: %s", async (status, code) => {
  using servers = new ScriptedServers();
  servers.a.refuse("Authenticate", { code: status, details: "no" });
  expect([
    await servers.codeOf(servers.connect(LOGIN).logIn()),
    await servers.codeOf(servers.connect().logIn()),
  ]).toEqual([code, "ok"]);
  expect(servers.callsOf("Authenticate")).toHaveLength(1);
});

test("a server that refuses the client before it has shown its cluster is left", async () => {
  using servers = new ScriptedServers();
  const connection = servers.connect(LOGIN);
  await servers.resultOf(read(connection));
  connection.currentEndpoint?.abandon();
  servers.b.refuse("MemberList", BAD_TOKEN);
  expect([await servers.codeOf(read(connection)), await servers.codeOf(read(connection))]).toEqual([
    "unauthenticated",
    "ok",
  ]);
  expect(servers.callsOf("b Authenticate")).toHaveLength(3);
});
