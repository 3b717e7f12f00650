import { afterEach, beforeEach, expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { formatPeers } from "../../../../src/base/config/peers.ts";
import { initialConfiguration, type Configuration } from "../../../../src/engine/raft/configuration.ts";
import { RpcClient } from "../../../../src/net/rpc-client.ts";
import type { ServerStatus } from "../../../../src/net/wire/wire.ts";
import {
  absentMembers,
  bootstrap as createServer,
} from "../../../../src/server/lifecycle/steps/bootstrap.ts";
import type { MemberSetupContext } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { FakeMember, newServer, STATE_DIR } from "./fake-member.ts";

const NEVER = new AbortController().signal;

let basePort: number;
const fakes: FakeMember[] = [];

beforeEach(async () => {
  basePort = await freePorts(3);
});

afterEach(stopFakes);

async function stopFakes(): Promise<void> {
  await Promise.all(fakes.splice(0).map((fake) => fake.close()));
}

async function fake(id: number, status: Partial<ServerStatus>): Promise<FakeMember> {
  const member = await FakeMember.start(basePort + id, { id, ...status });
  fakes.push(member);
  return member;
}

function membersOf(ids: readonly number[]): Configuration {
  return initialConfiguration(ids, (id) => `127.0.0.1:${basePort + id}`);
}

/** The status of a server that waits for its cluster. */
function waitingStatus(): Partial<ServerStatus> {
  return { role: "waiting", peers: formatPeers(membersOf([0, 1, 2])) };
}

/**
 * Starts the server with --bootstrap. Returns the id of its cluster, or the error. Afterwards a fake server runs in its
 * place.
 */
async function bootstrap(server: MemberSetupContext, ids = [0, 1, 2], stop = NEVER): Promise<unknown> {
  try {
    await createServer(
      server,
      {
        members: membersOf(ids),
        flagNamesForMismatchError: "--peers",
      },
      stop,
    );
    const { clusterId } = (await recover(server)).identity;
    await fake(server.id, { clusterId, role: "follower" });
    return clusterId;
  } catch (error) {
    return error;
  }
}

async function recover({ fs, id }: MemberSetupContext) {
  const { storage, recovered } = await openServerStorage(fs, STATE_DIR, id);
  await storage.close();
  return recovered;
}

async function call<T>(id: number, use: (client: RpcClient<"KeyValueStore">) => Promise<T>): Promise<T> {
  const client = new RpcClient("KeyValueStore", `127.0.0.1:${basePort + id}`);
  try {
    return await use(client);
  } finally {
    client.close();
  }
}

async function untilWaiting(id: number): Promise<void> {
  await waitFor(`server ${id} is waiting`, async () => {
    const status = await call(id, (client) => client.call("Status", {}, 1000)).catch(() => null);
    return status?.role === "waiting";
  });
}

test("servers that are started one after another create their cluster when all are running", async () => {
  const servers = [0, 1, 2].map((id) => newServer(basePort, id));
  const clusterIds: Promise<unknown>[] = [];
  for (const server of servers) {
    for (const { fs } of servers) expect((await fs.listDirectory(STATE_DIR)) ?? []).toEqual([]);
    clusterIds.push(bootstrap(server));
    if (server.id < 2) await untilWaiting(server.id);
  }
  const [clusterId, ...others] = await Promise.all(clusterIds);
  expect(clusterId).toMatch(/^[0-9a-f-]{36}$/);
  expect(others).toEqual([clusterId, clusterId]);
  for (const server of servers) {
    expect(await recover(server)).toMatchObject({
      identity: { clusterId, serverId: server.id, members: membersOf([0, 1, 2]), firstVersion: 6 },
      hardState: { currentTerm: 0, votedFor: null, abstainsUntil: null },
    });
  }
});

test("P9: two empty servers create no cluster beside a third that may have the data, and name it", async () => {
  const servers = [0, 1].map((id) => newServer(basePort, id));
  const outcomes = servers.map((server) => bootstrap(server));
  for (const { id } of servers) await untilWaiting(id);
  for (const server of servers) {
    expect(await absentMembers(server, membersOf([0, 1, 2]))).toEqual([
      { id: 2, why: expect.stringContaining(`127.0.0.1:${basePort + 2} does not respond`) },
    ]);
  }
  await fake(2, { clusterId: "old", role: "follower" });
  expect(await outcomes[0]).toMatchObject({ message: expect.stringContaining("cluster old is running") });
  expect(await absentMembers(newServer(basePort, 1), membersOf([1, 2]))).toEqual([
    { id: 2, why: `127.0.0.1:${basePort + 2} already runs cluster old`, runsAt: `127.0.0.1:${basePort + 2}` },
  ]);
  await fake(0, { clusterId: "old", role: "follower" });
  expect(await outcomes[1]).toMatchObject({ code: "failedPrecondition" });
  for (const { fs } of servers) expect(await fs.listDirectory(STATE_DIR)).toEqual([]);
});

test("a server can be restarted while it waits", async () => {
  const first = bootstrap(newServer(basePort, 0));
  const stop = new AbortController();
  const stopped = bootstrap(newServer(basePort, 1), [0, 1, 2], stop.signal);
  await untilWaiting(1);
  stop.abort();
  expect(await stopped).toMatchObject({ code: "unavailable" });
  const clusterIds = await Promise.all([first, ...[1, 2].map((id) => bootstrap(newServer(basePort, id)))]);
  expect(clusterIds).toEqual([expect.any(String), clusterIds[0], clusterIds[0]]);
});

for (const lost of [0, 1]) {
  test(`P9: server ${lost} has lost its disk: the flags that it was first started with do not bring it back`, async () => {
    await fake(1 - lost, { clusterId: "old", role: "leader" });
    await fake(2, waitingStatus());
    const server = newServer(basePort, lost);
    expect(await bootstrap(server)).toMatchObject({
      code: "failedPrecondition",
      message: expect.stringMatching(/cluster old is running at .*but this server has no files/),
    });
    expect(await server.fs.listDirectory(STATE_DIR)).toEqual([]);
  });
}

test("V1: a cluster begins at version 5 if one of its first members runs release 0.8", async () => {
  await fake(1, { ...waitingStatus(), supportedVersion: 6 });
  await fake(2, { ...waitingStatus(), supportedVersion: 5 });
  const server = newServer(basePort, 0);
  await bootstrap(server);
  expect((await recover(server)).identity.firstVersion).toBe(5);
});

test("V5: no cluster begins with a member of release 0.7", async () => {
  await fake(1, { ...waitingStatus(), supportedVersion: 5 });
  await fake(2, { ...waitingStatus(), supportedVersion: 4 });
  expect(await bootstrap(newServer(basePort, 0))).toMatchObject({
    message: expect.stringContaining("server 2 is too old"),
  });
});

test("P9: the id of a new cluster is sent once, also to a server that does not confirm it", async () => {
  const received: string[] = [];
  for (const id of [1, 2]) {
    const member = await fake(id, waitingStatus());
    member.onBootstrap = ({ clusterId }) => {
      received.push(clusterId);
      if (id === 1) throw new RaftKvError("unavailable", "killed");
    };
  }
  const clusterId = await bootstrap(newServer(basePort, 0));
  expect<unknown>(received).toEqual([clusterId, clusterId]);
});

test("P9, P10: when all servers have lost their disks, the same flags create another cluster", async () => {
  for (const ids of [[0], [0, 1]]) {
    const clusterIds = new Set<unknown>();
    for (let life = 0; life < 2; life += 1) {
      const created = await Promise.all(ids.map((id) => bootstrap(newServer(basePort, id), ids)));
      expect(new Set(created).size).toBe(1);
      clusterIds.add(created[0]);
      await stopFakes();
    }
    expect(clusterIds.size).toBe(2);
  }
});

test("P6: a server with a full disk fails before the others create a cluster with it", async () => {
  const stop = new AbortController();
  const disk = new MemoryDisk();
  disk.capacityBytes = 0;
  const others = [0, 1].map((id) => bootstrap(newServer(basePort, id), [0, 1, 2], stop.signal));
  expect(await bootstrap(newServer(basePort, 2, disk.mount()))).toMatchObject({ code: "diskFull" });
  await untilWaiting(0);
  stop.abort();
  for (const other of others) expect(await other).toMatchObject({ code: "unavailable" });
});

test("P10: a member with other --peers is an error", async () => {
  const peers = formatPeers(membersOf([0, 1]));
  await fake(0, { role: "waiting", peers });
  expect(await bootstrap(newServer(basePort, 1))).toMatchObject({
    message: expect.stringContaining(`server 0 was started with other --peers: ${peers}`),
  });
});

test("P10: a waiting server refuses the id of a cluster with other --peers", async () => {
  const stop = new AbortController();
  const server = newServer(basePort, 1);
  const created = bootstrap(server, [0, 1, 2], stop.signal);
  await untilWaiting(1);
  const request = { clusterId: "c", peers: "1=127.0.0.1:1" };
  const answer = call(1, (client) => client.call("Bootstrap", request, 5000));
  expect(await answer.catch((error: unknown) => error)).toMatchObject({ code: "failedPrecondition" });
  stop.abort();
  expect(await created).toMatchObject({ code: "unavailable" });
  expect(await server.fs.listDirectory(STATE_DIR)).toEqual([]);
});
