/** A frontend that only routes (raftkv --servers). */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import type { RaftKvError } from "../../src/base/errors.ts";
import { parseConfig, type Config } from "../../src/base/config/config.ts";
import { startFrontendWithoutSupervisor, type Frontend } from "../../src/frontend/frontend.ts";
import type { SeedServer } from "../../src/frontend/seed-search.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { RELAY_HEADER } from "../../src/routing/writes/call-ids.ts";
import { waitFor } from "../harness/waiting.ts";
import { freePorts } from "../harness/free-ports.ts";
import { longTest } from "../long-test.ts";
import { FakeCluster } from "./fake-store.ts";

const PATIENT_MS = 20_000;
const PUT = { key: Buffer.from("k"), value: Buffer.from("v") };
const SERVED = { wrongLeader: false, error: "", code: "OK" } as const;

let config: Config;
let client: RpcClient<"FrontEnd">;
let fakes: FakeCluster;
let frontend: Frontend | null = null;

beforeEach(async () => {
  const port = await freePorts(1);
  config = parseConfig(
    `[Global]
base_address = 127.0.0.1
[Servers]
base_port = 40001
base_source_port = 7001
max_workers = 10
persistent_state_path = /nowhere
active = 0
[FrontEnd]
port = ${port}
`,
    "config.ini",
  );
  client = new RpcClient("FrontEnd", `127.0.0.1:${port}`);
  fakes = await FakeCluster.start(3);
  fakes.store(1).lead(2);
  for (const store of fakes.stores) store.configure(fakes.cluster.members, 4);
});

afterEach(async () => {
  await frontend?.stop();
  frontend = null;
  client.close();
  await fakes[Symbol.asyncDispose]();
});

async function point(...seeds: readonly SeedServer[]): Promise<void> {
  frontend = await startFrontendWithoutSupervisor({
    config,
    tls: null,
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
    seeds,
    version: "test",
  });
}

test("the address of one server is enough to find the others and the leader", async () => {
  await point({ id: null, address: fakes.addressOf(2) });
  expect(await client.call("Put", PUT, PATIENT_MS)).toMatchObject(SERVED);
  const { clusterId, members } = await client.call("Status", {}, PATIENT_MS);
  expect(clusterId).toBe("fake");
  expect(members.map(({ id, reachable, voter }) => [id, reachable, voter])).toEqual([
    [0, true, true],
    [1, true, true],
    [2, true, true],
  ]);
});

test("an address given for a server id overrides the cluster's configuration", async () => {
  const elsewhere = fakes.cluster.members.map((member) => ({ ...member, address: "127.0.0.1:1" }));
  for (const store of fakes.stores) store.configure(elsewhere, 5);
  await point(...[0, 1].map((id) => ({ id, address: fakes.addressOf(id) })));
  expect(await client.call("Put", PUT, PATIENT_MS)).toMatchObject(SERVED);
  const { members } = await client.call("Status", {}, PATIENT_MS);
  expect(members.map(({ reachable }) => reachable)).toEqual([true, true, false]);
});

/** Makes the member list name ports on which nothing listens. */
async function listClosedPorts(): Promise<void> {
  const port = await freePorts(3);
  const members = fakes.cluster.members.map((each) => ({ ...each, address: `127.0.0.1:${port + each.id}` }));
  for (const store of fakes.stores) store.configure(members, 5);
}

test("it serves through the given ports if the members' own addresses do not answer", async () => {
  await listClosedPorts();
  await point(...[0, 1, 2].map((id) => ({ id: null, address: fakes.addressOf(id) })));
  expect(await client.call("Put", PUT, PATIENT_MS)).toMatchObject(SERVED);
  expect(fakes.stores.map(({ puts }) => puts.length)).toEqual([0, 1, 0]);
});

test("a follower forwards the calls if only its port answers", async () => {
  await listClosedPorts();
  const follower = Object.assign(fakes.store(2), { leaderId: 1, term: 2 });
  follower.onPut = async (_, call) => ({ success: call.header(RELAY_HEADER) !== null });
  await point({ id: null, address: fakes.addressOf(2) });
  expect(await client.call("Put", PUT, PATIENT_MS)).toMatchObject(SERVED);
  expect(follower.puts).toMatchObject([{ routerCall: 1 }]);
});

test("it calls a member at its own address, and no follower, if that address answers", async () => {
  const port = await freePorts(1);
  await fakes.store(2).listenAlsoOn(port);
  Object.assign(fakes.store(2), { leaderId: 1, term: 2 });
  await point({ id: null, address: `127.0.0.1:${port}` });
  expect(await client.call("Put", PUT, PATIENT_MS)).toMatchObject(SERVED);
  expect(fakes.stores.map(({ puts }) => puts.length)).toEqual([0, 1, 0]);
  const { members } = await client.call("Status", {}, PATIENT_MS);
  expect(members.map(({ address }) => address)).toEqual([0, 1, 2].map(fakes.addressOf));
});

longTest("calls wait until a server appears at the address", async () => {
  const port = await freePorts(1);
  await point({ id: null, address: `127.0.0.1:${port}` });
  // On a busy machine the answer may come after the deadline.
  const getInTime = () => client.call("Get", { key: PUT.key }, 2000);
  expect(await waitFor("an answer", getInTime)).toMatchObject({
    wrongLeader: true,
    code: "UNAVAILABLE",
  });
  expect(await client.call("Status", {}, PATIENT_MS)).toMatchObject({ clusterId: "", code: "UNAVAILABLE" });
  const put = client.call("Put", PUT, PATIENT_MS);
  const late = await FakeCluster.start(1, "late");
  try {
    late.store(0).lead(1);
    late.store(0).configure(late.cluster.members, 0);
    await late.store(0).listenAlsoOn(port);
    expect(await put).toMatchObject(SERVED);
  } finally {
    await late[Symbol.asyncDispose]();
  }
});

/** Returns the code of a put that no server may get. On a busy machine the answer may come after the deadline. */
function refusedPut(): Promise<string> {
  return client.call("Put", PUT, 2000).then(
    (reply) => reply.code,
    (error: RaftKvError) => error.code,
  );
}

longTest("a server with another id, or of another cluster, gets no calls", async () => {
  await point({ id: 0, address: fakes.addressOf(1) });
  expect(["UNAVAILABLE", "unknownOutcome"]).toContain(await refusedPut());
  await frontend?.stop();
  fakes.store(2).clusterId = "another";
  await point(...[1, 2].map((id) => ({ id, address: fakes.addressOf(id) })));
  expect(["UNAVAILABLE", "unknownOutcome"]).toContain(await refusedPut());
  expect(fakes.stores.flatMap(({ puts }) => puts)).toEqual([]);
});

test("it refuses to start servers", async () => {
  await point({ id: null, address: fakes.addressOf(0) });
  for (const method of ["StartRaft", "StartServer", "ReplaceServer"] as const) {
    expect(await client.call(method, { arg: 1 }, PATIENT_MS)).toMatchObject({
      wrongLeader: false,
      code: "FAILED_PRECONDITION",
      error: expect.stringMatching(/^this frontend starts no servers: /),
    });
  }
});

test("it supervises no server, and refuses to stop one", async () => {
  await point({ id: null, address: fakes.addressOf(0) });
  await client.call("Put", PUT, PATIENT_MS);
  const { members } = await client.call("Status", {}, PATIENT_MS);
  expect(members.map(({ supervised }) => supervised)).toEqual([false, false, false]);
  expect((await client.call("StopServer", { id: 1 }, PATIENT_MS)).code).toBe("FAILED_PRECONDITION");
});

test("it can remove a member, and then reports the remaining ones", async () => {
  await point({ id: null, address: fakes.addressOf(0) });
  const leader = fakes.store(1);
  leader.onRemove = async (id) => {
    leader.configure(
      fakes.cluster.members.filter((member) => member.id !== id),
      9,
    );
    return { success: true };
  };
  expect(await client.call("RemoveMember", { arg: 2 }, PATIENT_MS)).toMatchObject(SERVED);
  const { members } = await client.call("Status", {}, PATIENT_MS);
  expect(members.map(({ id }) => id)).toEqual([0, 1]);
});
