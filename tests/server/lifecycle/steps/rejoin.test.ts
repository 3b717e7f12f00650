import { afterEach, beforeEach, expect, test } from "bun:test";
import { createServer } from "node:net";
import { nullIfRaftKvError } from "../../../../src/base/errors.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import type { MemberSetupContext } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { rejoin } from "../../../../src/server/lifecycle/steps/rejoin.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import {
  createServerStorage,
  eraseServer,
  openServerStorage,
} from "../../../../src/engine/storage/server-storage.ts";
import { RpcClient } from "../../../../src/net/rpc-client.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { FakeMember, INCARNATION, newServer, STATE_DIR } from "./fake-member.ts";

const CLUSTER_ID = "c";
const CLUSTER = { clusterId: CLUSTER_ID, members: initialConfiguration([0, 1, 2]) };
const IDENTITY = { clusterId: CLUSTER_ID, serverId: 1, members: CLUSTER.members };
const ABSTAINING = { currentTerm: 9, votedFor: 1, abstainsUntil: { index: INCARNATION, term: 9 } };

/** Servers 0, 1 and 2 are the cluster. Server 1 has lost its disk and is not running. */
let basePort: number;
let zero: FakeMember;
let two: FakeMember;

beforeEach(async () => {
  basePort = await freePorts(5);
  const members = initialConfiguration([0, 1, 2], (id) => `127.0.0.1:${basePort + id}`);
  zero = await FakeMember.start(basePort, { id: 0, clusterId: CLUSTER_ID, term: 7, members });
  two = await FakeMember.start(basePort + 2, {
    id: 2,
    clusterId: CLUSTER_ID,
    term: 9,
    role: "leader",
    members,
  });
});

afterEach(async () => {
  await Promise.all([zero.close(), two.close()]);
});

function lostServer(fs = new MemoryDisk().mount()): MemberSetupContext {
  return newServer(basePort, 1, fs);
}

async function recover({ fs }: MemberSetupContext) {
  const { storage, recovered } = await openServerStorage(fs, STATE_DIR, 1);
  await storage.close();
  return recovered;
}

/** Expects an error of this code and message, and no change on the disk. */
async function expectRefusal(
  server: MemberSetupContext,
  code: string,
  message: RegExp,
  cluster = CLUSTER,
): Promise<void> {
  const before = await server.fs.listDirectory(STATE_DIR);
  const error: unknown = await rejoin(server, cluster).catch((reason: unknown) => reason);
  expect(error).toMatchObject({ code, message: expect.stringMatching(message) });
  expect(await server.fs.listDirectory(STATE_DIR)).toEqual(before);
}

/** Gives both running servers a configuration of these voters and non-voters. */
function configure(voters: readonly number[], nonVoters: readonly number[] = []): void {
  const ids = [...voters, ...nonVoters];
  const members = initialConfiguration(ids, (id) => `127.0.0.1:${basePort + id}`).map(({ id, address }) => {
    return { id, address, voter: voters.includes(id) };
  });
  for (const fake of [zero, two]) fake.status = { ...fake.status, members, configurationIndex: 9 };
}

test("P9, E1: a replaced server has voted for itself in the leader's term, and abstains until it has its incarnation", async () => {
  const server = lostServer();
  await rejoin(server, CLUSTER);
  expect(await recover(server)).toMatchObject({
    identity: { clusterId: CLUSTER_ID, serverId: 1, incarnation: INCARNATION },
    hardState: ABSTAINING,
    snapshot: null,
    log: { base: { index: 0, term: 0 }, entries: [] },
  });
});

test("P9: a majority has to respond, and the error names a member that does not", async () => {
  await two.close();
  const message =
    /^server 1 cannot rejoin: server 2 does not respond at 127\.0\.0\.1:\d+; a majority of the voters must be running without this server/;
  await expectRefusal(lostServer(), "failedPrecondition", message);
});

test("P10: a server of another cluster, or of another id, at a member's address is refused", async () => {
  zero.status = { ...zero.status, clusterId: "other" };
  const message = /server 0 of cluster other runs at .*, not server 0 of cluster c;/;
  await expectRefusal(lostServer(), "failedPrecondition", message);
  zero.status = { ...zero.status, clusterId: CLUSTER_ID };
  two.status = { ...two.status, id: 3 };
  await expectRefusal(lostServer(), "failedPrecondition", /not server 2 of cluster c;/);
});

test("P9: a server cannot be replaced in a cluster of fewer than three voters", async () => {
  const message = /^server 1 cannot rejoin: with [12] voters?, /;
  for (const ids of [[0, 1], [1]]) {
    const members = initialConfiguration(ids);
    await expectRefusal(lostServer(), "failedPrecondition", message, { clusterId: CLUSTER_ID, members });
  }
  configure([0, 1], [2]);
  await expectRefusal(lostServer(), "failedPrecondition", message);
});

test("P10: existing files are not overwritten", async () => {
  const server = lostServer();
  await createServerStorage(server.fs, STATE_DIR, IDENTITY);
  await expectRefusal(server, "failedPrecondition", /already exists/);
  expect((await recover(server)).hardState).toMatchObject({ currentTerm: 0, abstainsUntil: null });
});

test("F5, P9: a server is not replaced while a process listens on its port, which may be its old one", async () => {
  const server = lostServer();
  const listener = createServer();
  await new Promise<void>((resolve) => listener.listen(server.port, "127.0.0.1", resolve));
  try {
    await expectRefusal(server, "io", /is in use/);
  } finally {
    listener.close();
  }
});

longTest(
  "P1: after a crash at any step, the server either abstains as it must, or does not start and can be replaced again",
  async () => {
    const measured = new MemoryDisk().mount();
    await rejoin(lostServer(measured), CLUSTER);
    const replaced = { hardState: ABSTAINING };
    let refusals = 0;
    for (let number = 0; number < measured.operationCount; number++) {
      const disk = new MemoryDisk();
      const doomed = disk.mount((operation) =>
        operation.sequenceNumber === number ? { kind: "die", when: "after" } : null,
      );
      await rejoin(lostServer(doomed), CLUSTER).catch(() => {});
      disk.crash();
      const fs = disk.mount();
      const started = await openServerStorage(fs, STATE_DIR, 1).catch((error: unknown) => error);
      if (started instanceof Error) {
        refusals += 1;
        expect(started).toMatchObject({ code: "failedPrecondition" });
        await eraseServer(fs, STATE_DIR, 1);
        await rejoin(lostServer(fs), CLUSTER);
        expect((await openServerStorage(fs, STATE_DIR, 1)).recovered).toMatchObject(replaced);
      } else {
        expect(started).toMatchObject({ recovered: replaced });
      }
    }
    expect(refusals).toBeGreaterThan(0);
    expect(refusals).toBeLessThan(measured.operationCount);
  },
);

test("P9, M5: a replaced server gets the current configuration; non-voters in it need not be asked", async () => {
  configure([0, 1, 2], [4]);
  const server = lostServer();
  await rejoin(server, CLUSTER);
  const { identity } = await recover(server);
  expect(identity.members).toMatchObject([0, 1, 2, 4].map((id) => ({ id, voter: id !== 4 })));
});

test("P9, M4: a server that was removed from the cluster cannot be replaced", async () => {
  configure([0, 2, 3]);
  const cluster = { clusterId: CLUSTER_ID, members: initialConfiguration([0, 1, 2, 3]) };
  const three = await FakeMember.start(basePort + 3, { ...zero.status, id: 3 });
  try {
    const message = /it is not a member: start it with --join/;
    await expectRefusal(lostServer(), "failedPrecondition", message, cluster);
  } finally {
    await three.close();
  }
});

test("G11: a server that waits to rejoin answers a request for values", async () => {
  for (const fake of [zero, two]) fake.status = { ...fake.status, role: "follower" };
  const server = lostServer();
  const waiting = rejoin(server, CLUSTER).catch(String);
  const client = new RpcClient(
    "KeyValueStore",
    `127.0.0.1:${basePort + 1}`,
    server.authenticator.privilegedDialer,
  );
  const values = [{ key: Buffer.from("k"), modRevision: 2, valueLength: 1, valueChecksum: 1 }];
  const reply = await waitFor("an answer", () =>
    client.call("FetchValues", { values, clusterId: CLUSTER_ID, to: 1 }, 5000).catch(nullIfRaftKvError),
  );
  client.close();
  expect(reply.values).toEqual([Buffer.alloc(0)]);
  await two.close();
  expect(await waiting).toContain("a majority of the voters must be running");
});
