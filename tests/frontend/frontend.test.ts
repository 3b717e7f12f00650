import { afterEach, beforeEach, expect, test } from "bun:test";
import { rm } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { parseConfig, type Config } from "../../src/base/config/config.ts";
import { startFrontend, type Frontend } from "../../src/frontend/frontend.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { freePorts } from "../harness/free-ports.ts";
import { waitFor } from "../harness/waiting.ts";
import { FAKE_COMMAND, Supervised } from "./supervisor/supervised.ts";

const PATIENT_MS = 40_000;

let supervised: Supervised;
let config: Config;
let client: RpcClient<"FrontEnd">;
const running: Frontend[] = [];

beforeEach(async () => {
  supervised = await Supervised.create();
  const port = await freePorts(1);
  config = parseConfig(
    `[Global]
base_address = 127.0.0.1
[Servers]
base_port = ${supervised.basePort}
base_source_port = 7001
max_workers = 10
persistent_state_path = ${supervised.stateDirectory}
active = 0,1,2
[FrontEnd]
port = ${port}
`,
    "config.ini",
  );
  client = new RpcClient("FrontEnd", `127.0.0.1:${port}`);
});

afterEach(async () => {
  for (const frontend of running.splice(0)) await frontend.stop();
  client.close();
  await supervised[Symbol.asyncDispose]();
});

async function start(initialServers: number | null, its: Config = config): Promise<Frontend> {
  const frontend = await startFrontend({
    config: its,
    tls: null,
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
    initialServerCount: initialServers,
    version: "test",
    raftkvCommand: FAKE_COMMAND,
    timings: { startRaftRpcTimeoutMs: PATIENT_MS },
  });
  running.push(frontend);
  return frontend;
}

function accepts(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host, port }, () => resolve(true));
    socket.on("error", () => resolve(false));
    socket.on("connect", () => socket.destroy());
  });
}

test("StartRaft over gRPC creates a cluster that serves Put, Get and Status", async () => {
  await start(null);
  const key = Buffer.from("k");
  expect(await client.call("Put", { key }, PATIENT_MS)).toMatchObject({
    wrongLeader: true,
    code: "NO_CLUSTER",
    error: 'there is no cluster: create one with "raftkv new-cluster 3" or StartRaft',
  });
  expect(await client.call("Status", {}, PATIENT_MS)).toMatchObject({ clusterId: "", members: [] });
  expect(await client.call("StartRaft", { arg: 2 }, PATIENT_MS)).toMatchObject({
    wrongLeader: false,
    error: "",
  });
  expect(await client.call("Put", { key, value: Buffer.from("v") }, PATIENT_MS)).toMatchObject({
    wrongLeader: false,
    error: "",
  });
  const { value, found } = await client.call("Get", { key }, PATIENT_MS);
  expect([value.toString(), found]).toEqual(["v", true]);
  await supervised.kill(1);
  const { members, version } = await client.call("Status", {}, PATIENT_MS);
  expect(version).toBe("test");
  expect(members.map(({ id, reachable, server }) => [id, reachable, server?.role])).toEqual([
    [0, true, "leader"],
    [1, false, undefined],
  ]);
});

test("I2: StartRaft and StartServer report bad arguments with wrongLeader=false", async () => {
  await start(null);
  for (const [method, arg] of [
    ["StartRaft", -1],
    ["StartServer", -1],
    ["StartServer", 3],
  ] as const) {
    const reply = await client.call(method, { arg }, PATIENT_MS);
    expect(reply.wrongLeader).toBe(false);
    expect(reply.error).not.toBe("");
  }
});

test("the frontend listens on both loopback addresses", async () => {
  await start(null);
  const { port } = config.frontEnd;
  expect(await Promise.all(["127.0.0.1", "::1", "localhost"].map((host) => accepts(host, port)))).toEqual([
    true,
    true,
    true,
  ]);
});

test("F2: a frontend whose port is in use says so and starts nothing", async () => {
  const foreign = createServer();
  await new Promise<void>((resolve) => foreign.listen(config.frontEnd.port, "127.0.0.1", resolve));
  try {
    await expect(start(1)).rejects.toMatchObject({
      code: "io",
      message: `port ${config.frontEnd.port} on 127.0.0.1 is in use by another process: stop it, or choose another port`,
    });
  } finally {
    foreign.close();
  }
  expect((await supervised.pids()).size).toBe(0);
});

test("F4: with --start, the next frontend starts the existing cluster and erases nothing", async () => {
  const first = await start(2);
  const { clusterId } = await client.call("Status", {}, PATIENT_MS);
  expect((await supervised.pids()).size).toBe(2);
  await first.stop();
  expect((await supervised.pids()).size).toBe(0);
  running.length = 0;
  await start(3);
  const status = await client.call("Status", {}, PATIENT_MS);
  expect([status.clusterId, status.members.map(({ reachable }) => reachable)]).toEqual([
    clusterId,
    [true, true],
  ]);
});

test("--start starts the servers of an existing cluster at the same time", async () => {
  await (await start(3)).stop();
  running.length = 0;
  supervised.plan({ held: [0, 1, 2] });
  const restart = start(3);
  await waitFor("three processes", async () => (await supervised.pids()).size === 3);
  await supervised.letGo();
  await restart;
  const { members } = await client.call("Status", {}, PATIENT_MS);
  expect(members.map(({ reachable }) => reachable)).toEqual([true, true, true]);
});

test("StopServer ends one server, which stays a member, and Status reports it", async () => {
  await start(3);
  await waitFor("all servers respond", async () =>
    (await client.call("Status", {}, PATIENT_MS)).members.every(({ reachable }) => reachable),
  );
  // The second call finds the server stopped.
  for (const kill of [false, true]) {
    expect(await client.call("StopServer", { id: 1, kill }, PATIENT_MS)).toMatchObject({ code: "OK" });
  }
  expect([...(await supervised.pids()).keys()].toSorted()).toEqual([0, 2]);
  const { members, events } = await client.call("Status", {}, PATIENT_MS);
  expect(members[1]).toMatchObject({ reachable: false, supervised: true });
  expect(events).toContainEqual(expect.objectContaining({ kind: "unreachable", id: 1 }));
});

test("ReplaceServer replies with the directory of the old files, or with an error", async () => {
  await start(3);
  const { stateDirectory } = supervised;
  await supervised.kill(1);
  const reply = await client.call("ReplaceServer", { arg: 1 }, PATIENT_MS);
  expect(reply).toMatchObject({ wrongLeader: false, error: "", code: "OK" });
  expect(reply.value.toString()).toStartWith(`${stateDirectory}/server_1.replaced-`);
  expect(await client.call("ReplaceServer", { arg: 1 }, PATIENT_MS)).toMatchObject({
    wrongLeader: false,
    error: "server 1 is running: end its process first (raftkv status shows the PID)",
    code: "FAILED_PRECONDITION",
  });
});

test("P7: --start finds the cluster by its state files when cluster.json is missing", async () => {
  const first = await start(2);
  const { clusterId } = await client.call("Status", {}, PATIENT_MS);
  await first.stop();
  running.length = 0;
  await rm(join(supervised.stateDirectory, "cluster.json"));
  await start(3);
  const status = await client.call("Status", {}, PATIENT_MS);
  expect([status.clusterId, status.members.length]).toEqual([clusterId, 2]);
});

test("F1: a second frontend on the state directory is refused and changes nothing", async () => {
  const first = await start(2);
  const pids = await supervised.pids();
  const frontEnd = { ...config.frontEnd, port: await freePorts(1) };
  const error: unknown = await start(1, { ...config, frontEnd }).catch((reason: unknown) => reason);
  expect(error).toMatchObject({ code: "failedPrecondition" });
  expect(String(error)).toMatch(/^RaftKvError: \S+raft_state: another frontend [^\n]+$/);
  expect(await accepts("127.0.0.1", frontEnd.port)).toBe(false);
  expect(await supervised.pids()).toEqual(pids);
  await first.stop();
  running.length = 0;
  await start(null, { ...config, frontEnd });
});

test("calls wait while --start creates the cluster", async () => {
  supervised.plan({ held: [0] });
  const starting = start(1, { ...config, frontEnd: { ...config.frontEnd, requestTimeoutMs: 100 } });
  await waitFor("a process", async () => (await supervised.pids()).size === 1);
  const put = client.call("Put", { key: Buffer.from("k"), value: Buffer.from("v") }, PATIENT_MS);
  // The Get has no deadline, so the frontend's timeout ends it. A timer in the client would race with the reply.
  const brief = await client.call("Get", { key: Buffer.from("k") }, Infinity);
  expect([brief.wrongLeader, brief.code]).toEqual([true, "UNAVAILABLE"]);
  await supervised.letGo();
  expect(await put).toMatchObject({ wrongLeader: false, code: "OK" });
  await starting;
});

test("M5: members can be added, promoted and removed, and a removed server is stopped", async () => {
  await start(2);
  const served = { wrongLeader: false, error: "", code: "OK" } as const;
  expect(await client.call("StartServer", { arg: 3 }, PATIENT_MS)).toMatchObject(served);
  expect(await client.call("RemoveMember", { arg: 1 }, PATIENT_MS)).toMatchObject(served);
  expect([...(await supervised.pids()).keys()]).toEqual([0, 3]);
  expect(await client.call("AddMember", { id: 2, nonVoter: true, address: "" }, PATIENT_MS)).toMatchObject(
    served,
  );
  const voters = async () => {
    const { members } = await client.call("Status", {}, PATIENT_MS);
    return members.map(({ id, voter }) => [id, voter]);
  };
  expect(await voters()).toEqual([
    [0, true],
    [2, false],
    [3, true],
  ]);
  expect(await client.call("PromoteMember", { arg: 2 }, PATIENT_MS)).toMatchObject(served);
  expect((await voters())[1]).toEqual([2, true]);
  const transfer = await client.call("TransferLeadership", {}, PATIENT_MS);
  expect([transfer.code, transfer.value.toString()]).toEqual(["OK", "0"]);
});
