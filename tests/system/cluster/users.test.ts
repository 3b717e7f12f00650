/** Users and roles outlive the cluster, and nobody gets in without them meanwhile. */
import { expect } from "bun:test";
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { encodeWtf8 } from "../../../src/base/text.ts";
import { FrontendClient } from "../../../src/client/commands/frontend-client.ts";
import type { ChangesQuery, HistoryChange } from "../../../src/engine/kv/history/history-types.ts";
import { HistoryClient } from "../../../src/client/commands/history.ts";
import { prefixKeyRange } from "../../../src/engine/kv/key-range.ts";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { AuthState } from "../../../src/engine/kv/auth/auth-state.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { loadSavedUsers, saveUsers } from "../../../src/engine/storage/users-file.ts";
import { EtcdApi, failure } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { freePorts } from "../../harness/free-ports.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";

/** Yields the changes of all pages of a query. `limit` is the size of a page. */
async function* allChanges(source: HistoryClient, query: ChangesQuery): AsyncGenerator<HistoryChange> {
  let cursor = query.cursor ?? "";
  do {
    const page = await source.changes({ ...query, cursor });
    yield* page.changes;
    cursor = page.cursor;
  } while (cursor !== "");
}

const PASSWORD = "canary-password";
const KEY = "canary-key";
const VALUE = "canary-value";

/** Not the address from which the frontend calls. macOS has only one. */
const OTHER = process.platform === "linux" ? "127.0.0.2" : "127.0.0.1";

let cluster: Deployment;
let client: EtcdApi;

beforeLongTests(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  client = new EtcdApi(cluster.frontendAddress);
  await cluster.startFrontend();
  await cluster.startRaft(3);
  await cluster.put(KEY, VALUE);
  await client.call("Auth/UserAdd", { name: "root", password: PASSWORD });
  await client.call("Auth/UserGrantRole", { user: "root", role: "root" });
  await client.call("Auth/AuthEnable");
});

afterLongTests(async () => {
  client.close();
  await cluster.close();
});

/** Returns how the frontend refuses each call that starts servers, if nobody has logged in. */
async function anonymousRefusals(): Promise<readonly string[]> {
  const methods = [
    "StartRaft",
    "NewCluster",
    "EraseCluster",
    "StartServer",
    "StopServer",
    "ReplaceServer",
  ] as const;
  return Promise.all(
    methods.map((method) =>
      cluster.frontend.call(method, { arg: 1 }, 60_000).then(
        () => `${method} is allowed`,
        (error: Error) => error.message,
      ),
    ),
  );
}

const REFUSED = ["StartRaft", "NewCluster", "EraseCluster", "StartServer", "StopServer", "ReplaceServer"].map(
  (method) => expect.stringContaining(`${method} needs the user root`),
);

/** Repeats a command that starts servers: on a busy machine, they may take longer than it waits. */
function succeeds(...args: readonly string[]): Promise<unknown> {
  return waitFor(args.join(" "), async () => (await cluster.run(...args)).code === 0);
}

/** Repeats the call until the client has reconnected and the cluster has a leader. */
function logIn() {
  return waitFor("root logs in", () =>
    client.call("Auth/Authenticate", { name: "root", password: PASSWORD }),
  );
}

/** Returns the outcome of a write without a user at a server: its error, or "written". */
async function intrude(id: number): Promise<string> {
  const write = { key: encodeWtf8("k"), value: encodeWtf8("v") };
  return cluster
    .server(id)
    .call("Put", write, 1000)
    .then(
      ({ success, error }) => (success ? "written" : error),
      (error: Error) => error.message,
    );
}

async function postFromOther(address: string, route: string, token: string, request: object): Promise<void> {
  const body = JSON.stringify(request);
  const socket = connect({
    host: "127.0.0.1",
    port: Number(address.split(":").at(-1)),
    localAddress: OTHER,
  });
  const head = `Host: localhost\r\nAuthorization: ${token}\r\nContent-Length: ${body.length}`;
  socket.write(`POST /v3/${route} HTTP/1.1\r\n${head}\r\n\r\n${body}`);
  expect(String(await once(socket, "data").finally(() => socket.destroy()))).toStartWith("HTTP/1.1 200");
}

longTest(
  "H1, H4: writes record their caller on every path, and users see only their keys, without addresses",
  async () => {
    const asRoot = { metadata: { token: (await logIn()).token } };
    const perm = { permType: "READWRITE", key: encodeWtf8("h/a"), range_end: encodeWtf8("h/b") };
    await client.call("Auth/UserAdd", { name: "ann", password: PASSWORD }, asRoot);
    await client.call("Auth/RoleAdd", { name: "a" }, asRoot);
    await client.call("Auth/RoleGrantPermission", { name: "a", perm }, asRoot);
    await client.call("Auth/UserGrantRole", { user: "ann", role: "a" }, asRoot);
    const { token } = await client.call("Auth/Authenticate", { name: "ann", password: PASSWORD });
    const startMs = Date.now();
    const follower = cluster.server(((await cluster.leader(3)).id + 1) % 3).address;
    for (const address of [cluster.frontendAddress, follower]) {
      const api = new EtcdApi(address);
      const metadata = { token, "raftkv-from": "192.0.2.1" };
      await api.call("KV/Put", { key: encodeWtf8("h/a") }, { metadata });
      await api
        .call("Lock/Lock", { name: encodeWtf8(`h/a/${address}`) }, { metadata })
        .finally(() => api.close());
      using native = new FrontendClient(
        address,
        60_000,
        ANONYMOUS_PLAINTEXT_DIALER.withCredentials(() => [["token", token]]),
      );
      await native.call("Put", { key: encodeWtf8("h/a"), value: encodeWtf8("v") });
      await postFromOther(address, "kv/put", token, { key: btoa("h/a") });
    }
    await client.call("KV/Put", { key: encodeWtf8("h/secret") }, asRoot);
    const seenBy = async (who: string, address: string, prefix: string): Promise<readonly string[]> => {
      using history = new HistoryClient(
        address,
        60_000,
        ANONYMOUS_PLAINTEXT_DIALER.withCredentials(() => [["token", who]]),
      );
      const changes = await Array.fromAsync(allChanges(history, { range: prefixKeyRange(prefix), limit: 3 }));
      for (const { stamp } of changes) expect(stamp?.timeMs).toBeWithin(startMs, Date.now() + 1);
      expect(await history.lookUpRevisionTime({ timeMs: Date.now() })).toMatchObject({ outcome: "found" });
      return changes.map(({ stamp }) => `${stamp?.user}@${stamp?.address}`);
    };
    const byAnn = [...Array(3).fill("ann@127.0.0.1"), `ann@${OTHER}`];
    expect(await seenBy(asRoot.metadata.token, follower, "h/")).toEqual([
      ...byAnn,
      ...byAnn,
      "root@127.0.0.1",
    ]);
    expect(await seenBy(token, cluster.frontendAddress, "h/")).toEqual(Array(8).fill("ann@"));
    await expect(seenBy(token, follower, "h/s")).rejects.toThrow("no role of the user ann permits this");
  },
);

longTest("events name the client of a frontend, and not the frontend", async () => {
  const asRoot = { metadata: { token: (await logIn()).token } };
  await client.call("Auth/UserAdd", { name: "olga", password: PASSWORD }, asRoot);
  await client.call("Auth/UserGrantRole", { user: "olga", role: "root" }, asRoot);
  const { token } = await client.call("Auth/Authenticate", { name: "olga", password: PASSWORD });
  await postFromOther(cluster.frontendAddress, "auth/role/add", token, { name: "new" });
  await postFromOther(cluster.frontendAddress, "raftkv/StartServer", token, { arg: 3 });
  await succeeds("member", "remove", "3");
  const { events } = JSON.parse((await cluster.run("events", "--json")).stdout);
  for (const kind of ["roleChanged", "added", "promoted"])
    expect(events).toContainEqual(
      expect.objectContaining({ kind, author: { user: "olga", address: OTHER } }),
    );
});

longTest("only root may start servers and clusters, also when no process runs", async () => {
  expect(await anonymousRefusals()).toEqual(REFUSED);
  const { clusterId } = await cluster.leader(3);
  await waitFor("server 1, which may be a follower, has saved the users", async () => {
    return (await loadSavedUsers(new OsFileSystem(), cluster.stateDirectory, { clusterId, serverId: 1 }))
      .isEnabled;
  });
  await cluster.stopFrontend("SIGKILL");
  await cluster.kill([0, 1, 2]);
  // As if server 0 had been killed before it applied AuthEnable.
  await saveUsers(new OsFileSystem(), cluster.stateDirectory, { clusterId, serverId: 0 }, new AuthState());
  await cluster.startFrontend();
  expect(await anonymousRefusals()).toEqual(REFUSED);
  // Alone, it cannot know that authentication was enabled: the others might have another log.
  await cluster.start(0);
  const refusal = expect.stringContaining("TakeSnapshot needs the user root");
  await expect(cluster.server(0).call("TakeSnapshot", {}, 60_000)).rejects.toMatchObject({
    message: refusal,
  });
  // It was started without --secret.
  await expect(cluster.server(0).call("RequestVote", {}, 60_000)).rejects.toThrow("only for servers");
  // The command finds the secret of the cluster in its working directory.
  for (const id of ["0", "1", "2"]) await succeeds("start-server", id);
  const { token } = await logIn();
  const range = await client.call("KV/Range", { key: encodeWtf8(KEY) }, { metadata: { token } });
  expect(range.kvs[0]?.value.toString()).toBe(VALUE);
});

longTest("a server with another secret cannot rejoin", async () => {
  const { clusterId } = await cluster.leader(3);
  const directory = join(cluster.directory, "replaced");
  await Bun.write(join(directory, "secret"), "0".repeat(64));
  const listen = `127.0.0.1:${await freePorts(1)}`;
  const flags = ["--rejoin", "--cluster-id", clusterId, "--peers", "0,1,2", "--listen", listen];
  // While server 2 runs, the new process is refused as a duplicate.
  await cluster.kill([2]);
  const server = cluster.launch(2, { flags, dataDirectory: directory });
  await waitFor("it is refused", () => server.output().includes("does not recognise this server")).finally(
    () => server.signal("SIGKILL"),
  );
  await server.ended;
  await succeeds("start-server", "2");
});

longTest("a server is added while authentication is enabled", async () => {
  await succeeds("start-server", "3");
  expect((await cluster.leader(4)).members).toHaveLength(4);
});

longTest("a new server with its own directory accepts no forged log, and serves no local read", async () => {
  const flags = ["--join", cluster.server(0).address];
  await cluster.start(4, { flags, dataDirectory: join(cluster.directory, "elsewhere") });
  await expect(cluster.server(4).call("AppendEntries", {}, 60_000)).rejects.toThrow("only for servers");
  expect((await cluster.server(0).call("CheckPeer", {}, 60_000)).users).toBe("");
  const early = new EtcdApi(cluster.server(4).address);
  const read = early.call("KV/Range", { key: encodeWtf8(KEY), serializable: true }, { timeoutMs: 1000 });
  expect(await failure(read)).toMatch(/timed out|deadline/i);
  early.close();
  await cluster.kill([4]);
});

longTest("StartRaft takes users and roles over, and the new cluster is never open", async () => {
  const writes = new Set<string>();
  const end = new AbortController();
  const intruders = [0, 1, 2].map(async (id) => {
    while (!end.signal.aborted) writes.add(await intrude(id));
  });
  const { clusterId } = await cluster.leader(4);
  const interrupted = cluster.run("new-cluster", "3", "--erase");
  await waitFor("a server of the new cluster responds", async () => {
    return (await cluster.status(0)).clusterId !== clusterId;
  });
  await cluster.stopFrontend("SIGKILL");
  await interrupted;
  await cluster.startFrontend();
  expect(await anonymousRefusals()).toEqual(REFUSED);
  await succeeds("new-cluster", "3", "--erase");
  const { token } = await logIn();
  const range = await client.call("KV/Range", { key: encodeWtf8(KEY) }, { metadata: { token } });
  expect(range.kvs).toEqual([]);
  end.abort();
  await Promise.all(intruders);
  expect(writes).not.toContain("written");
});

longTest(
  "a refused call is in the log, but no password, token or value is there, in the metrics or in the process list, and only slow calls name keys",
  async () => {
    const { token } = await logIn();
    const metadata = { token };
    const put = { key: encodeWtf8(KEY), value: encodeWtf8(VALUE) };
    await client.call("KV/Put", put, { metadata });
    const refusal = await failure(client.call("KV/Put", put, { metadata: { token: `${token}x` } }));
    expect(refusal).toBe("16 etcdserver: invalid auth token");
    const directories = [cluster.directory, cluster.stateDirectory];
    const logs = directories.flatMap((directory) =>
      readdirSync(directory)
        .filter((name) => name.endsWith(".log"))
        .map((name) => readFileSync(join(directory, name), "utf8")),
    );
    expect(logs.length).toBeGreaterThan(3);
    expect(logs.join("")).toContain("needs the user root");
    const ports = [-1, 0, 1, 2].map((id) => cluster.basePort + id);
    const metrics = await Promise.all(
      ports.map(async (port) => (await fetch(`http://127.0.0.1:${port}/metrics`)).text()),
    );
    expect(metrics.join("")).toContain('grpc_method="Put"');
    const processes = Bun.spawnSync(["ps", "-ww", "-eo", "command="]).stdout.toString();
    expect(processes).toContain(cluster.stateDirectory);
    const secret = readFileSync(join(cluster.stateDirectory, "secret"), "utf8").trim();
    const seen = [...logs, ...metrics, processes].join("");
    for (const each of [PASSWORD, token, VALUE, secret]) expect(seen).not.toContain(each);
    expect(seen.replaceAll(/"message":"slow call.*/g, "")).not.toContain(KEY);
  },
);
