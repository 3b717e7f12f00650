import { afterEach, beforeEach, expect, test } from "bun:test";
import type { RaftKvError } from "../../../../src/base/errors.ts";
import { classifyPutReply } from "../../../../src/routing/calls/attempt-outcome.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { RpcClient } from "../../../../src/net/rpc-client.ts";
import { join as createServer } from "../../../../src/server/lifecycle/steps/joining.ts";
import type { MemberSetupContext } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { EtcdApi } from "../../../conformance/any-etcd/etcd-api.ts";
import { longTest } from "../../../long-test.ts";
import { FakeMember, newServer, STATE_DIR } from "./fake-member.ts";

const ID = 3;
const NEVER = new AbortController().signal;

let basePort: number;
/** Servers 0, 1 and 2 are the cluster. Server 1 leads in term 6. */
let follower: FakeMember;
let leader: FakeMember;

beforeEach(async () => {
  basePort = await freePorts(5);
  const members = initialConfiguration([0, 1, 2], (id) => `127.0.0.1:${basePort + id}`);
  const common = { clusterId: "c", leaderId: 1, members, configurationIndex: 12, commitIndex: 21 };
  follower = await FakeMember.start(basePort, { ...common, id: 0, role: "follower", term: 6 });
  leader = await FakeMember.start(basePort + 1, { ...common, id: 1, role: "leader", term: 6 });
  leader.readIndex = 20;
});

afterEach(async () => {
  await Promise.all([follower.close(), leader.close()]);
});

/** Joins with the follower as the only contact, unless `ports` names others. Returns "joined" or the error. */
async function join(server: MemberSetupContext, stop = NEVER, ports = [basePort]): Promise<unknown> {
  const contacts = ports.map((port) => `127.0.0.1:${port}`);
  return createServer(server, contacts, stop).then(
    () => "joined",
    (error: unknown) => error,
  );
}

async function recover({ fs, id }: MemberSetupContext) {
  const { storage, recovered } = await openServerStorage(fs, STATE_DIR, id);
  await storage.close();
  return recovered;
}

/** Runs `change` when the server asks the leader for the third time. Returns how often it has asked. */
function onThirdReadIndex(change: () => void): () => number {
  let count = 0;
  leader.onReadIndex = () => {
    count += 1;
    if (count === 3) change();
  };
  return () => count;
}

test("M5, P9: a joining server starts without members, has voted for itself and abstains up to the commit index", async () => {
  const server = newServer(basePort, ID);
  expect(await join(server)).toBe("joined");
  expect(await recover(server)).toMatchObject({
    identity: { clusterId: "c", serverId: ID, members: [] },
    hardState: { currentTerm: 6, votedFor: ID, abstainsUntil: { index: 20, term: 1 } },
    log: { entries: [] },
  });
});

test("V1: a joining server applies the log from the cluster version at which the others began", async () => {
  leader.status = { ...leader.status, firstVersion: 3 };
  const server = newServer(basePort, ID);
  await join(server);
  expect(await recover(server)).toMatchObject({ identity: { firstVersion: 3 } });
});

test("V4: a program that is too old for the cluster does not join", async () => {
  follower.status = { ...follower.status, clusterVersion: 99 };
  const server = newServer(basePort, ID);
  expect(String(await join(server))).toContain(
    "this raftkv is too old for its cluster: the cluster version is 99",
  );
  expect(await server.fs.listDirectory(STATE_DIR)).toBeNull();
});

test("P9: a member that has lost its files cannot come back by joining", async () => {
  const server = newServer(basePort, 2);
  expect(await join(server)).toMatchObject({
    code: "failedPrecondition",
    message: expect.stringMatching(/^server 2 cannot join: cluster c has a member of this id, but its files/),
  });
  expect(await server.fs.listDirectory(STATE_DIR)).toBeNull();
});

test("L1, P9: a joining server ignores the status of a leader that cannot confirm that it leads", async () => {
  leader.readIndexCode = "NOT_LEADER";
  onThirdReadIndex(() => {
    leader.readIndexCode = "OK";
    leader.status = { ...leader.status, term: 8 };
  });
  const server = newServer(basePort, ID);
  expect(await join(server)).toBe("joined");
  expect((await recover(server)).hardState.currentTerm).toBe(8);
});

test("M2, P9: a joining server waits until the latest membership change is committed", async () => {
  leader.status = { ...leader.status, configurationIndex: 21 };
  const asked = onThirdReadIndex(() => (leader.readIndex = 21));
  expect(await join(newServer(basePort, ID))).toBe("joined");
  expect(asked()).toBe(3);
});

test("M2, M3, P9: a joining server waits until a new leader has committed the log up to its read index", async () => {
  leader.status = { ...leader.status, configurationIndex: 19, commitIndex: 18 };
  const asked = onThirdReadIndex(() => (leader.status = { ...leader.status, commitIndex: 20 }));
  expect(await join(newServer(basePort, ID))).toBe("joined");
  expect(asked()).toBe(3);
});

test("a contact that was removed from the cluster and is in a later term does not prevent joining", async () => {
  const { leaderId: _, ...removed } = follower.status;
  follower.status = { ...removed, term: 9 };
  expect(await join(newServer(basePort, ID), NEVER, [basePort, basePort + 1])).toBe("joined");
});

test("a server that is stopped while the cluster has no leader reports that and creates no files", async () => {
  const { leaderId: _, ...status } = follower.status;
  follower.status = status;
  const stop = new AbortController();
  const server = newServer(basePort, ID);
  const joining = join(server, stop.signal);
  stop.abort();
  expect(await joining).toMatchObject({ message: expect.stringMatching(/cluster c has no leader/) });
  expect(await server.fs.listDirectory(STATE_DIR)).toBeNull();
});

test("P10: contacts that belong to different clusters are refused", async () => {
  follower.status = { ...follower.status, clusterId: "d" };
  expect(await join(newServer(basePort, ID), AbortSignal.abort(), [basePort, basePort + 1])).toMatchObject({
    message: expect.stringMatching(/belong to different clusters$/),
  });
});

longTest("F7: a client call to a server that is being created can be sent to another server", async () => {
  leader.readIndexCode = "NOT_LEADER";
  const { promise: isListening, resolve } = Promise.withResolvers<void>();
  leader.onReadIndex = resolve;
  const stop = new AbortController();
  const joining = join(newServer(basePort, ID), stop.signal);
  await isListening;
  const client = new RpcClient("KeyValueStore", `127.0.0.1:${basePort + ID}`);
  const write = { key: Buffer.from("k"), value: Buffer.from("v") };
  const error = await client.call("Put", write, 5000).catch((reason: unknown) => reason);
  expect(classifyPutReply(error as RaftKvError)).toMatchObject({ kind: "unserved" });
  client.close();
  const etcd = new EtcdApi(`127.0.0.1:${basePort + ID}`);
  const refusal = await etcd.call("KV/Range", { key: write.key }).catch((reason: unknown) => reason);
  expect(String(refusal)).toContain("etcdserver: no leader");
  etcd.close();
  stop.abort();
  await joining;
});
