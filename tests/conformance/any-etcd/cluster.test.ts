/** Members, leadership and hashes. With ETCD=host:port of a new etcd, the tests judge it instead of RaftKV. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../../src/auth/identity.ts";
import type { PeerRequest } from "../../../src/engine/node/peer-message.ts";
import { PeerTransport } from "../../../src/net/peer-transport.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { bytes, failure } from "./etcd-api.ts";
import { EtcdTarget, IS_ETCD, onlyRaftKv } from "./etcd-target.ts";

let cluster: EtcdTarget;

beforeAll(async () => {
  cluster = await EtcdTarget.start();
});

afterAll(() => cluster.close());

const SERVERS = IS_ETCD ? [0] : [0, 1, 2];

longTest("all servers have the same hash at a revision, also after a compaction", async () => {
  const client = cluster.client();
  for (const value of ["1", "2", "3"]) await client.call("KV/Put", { key: bytes("k"), value: bytes(value) });
  const { header } = await client.call("KV/Put", { key: bytes("l") });
  const hashes = async (revision: string): Promise<readonly object[]> => {
    return Promise.all(
      SERVERS.map(async (id) => {
        const server = cluster.client(id);
        // Then it has applied every write.
        await server.call("KV/Range", { key: bytes("k") });
        const { hash, compact_revision, hash_revision } = await server.call("Maintenance/HashKV", {
          revision,
        });
        expect(hash).not.toBe(0);
        return { hash, compact_revision, hash_revision };
      }),
    );
  };
  const [at3, at4] = [await hashes("3"), await hashes("4")];
  expect(new Set([...at3, ...at4].map((found) => JSON.stringify(found))).size).toBe(2);
  expect(at4[0]).toMatchObject({ compact_revision: "-1", hash_revision: "4" });
  expect(await hashes("0")).toEqual(await hashes(header.revision));
  await client.call("KV/Compact", { revision: 4, physical: true });
  expect(await hashes("4")).toEqual(at4);
  const later = await hashes("0");
  for (const each of later) expect(each).toEqual({ ...later[0], compact_revision: "4" });
  expect(await failure(client.call("Maintenance/HashKV", { revision: 3 }))).toBe(
    "11 etcdserver: mvcc: required revision has been compacted",
  );
  expect(await failure(client.call("Maintenance/HashKV", { revision: 100 }))).toBe(
    "11 etcdserver: mvcc: required revision is a future revision",
  );
  const unasked = String(await client.put("k", "4"));
  await client.call("KV/Compact", { revision: unasked, physical: true });
  const kept = await hashes(unasked);
  for (const each of kept) expect(each).toEqual({ ...kept[0], compact_revision: "4" });
  expect(await hashes("4")).toEqual(at4);
  expect((await client.call("Maintenance/Hash")).hash).not.toBe(0);
  expect((await client.call("Maintenance/Defragment")).header).toBeNull();
});

test("changes of members are refused with the texts of etcd", async () => {
  const client = await cluster.follower();
  const { members } = await client.call("Cluster/MemberList");
  const { ID } = members[0] ?? { ID: "" };
  expect(await failure(client.call("Cluster/MemberRemove", { ID: 77 }))).toBe(
    "5 etcdserver: member not found",
  );
  expect(await failure(client.call("Cluster/MemberPromote", { ID: 77 }))).toBe(
    "5 etcdserver: member not found",
  );
  expect(await failure(client.call("Cluster/MemberPromote", { ID }))).toBe(
    "9 etcdserver: can only promote a learner member",
  );
  expect(await failure(client.call("Maintenance/MoveLeader", { targetID: 77 }))).toBe(
    "9 etcdserver: bad leader transferee",
  );
});

test("a NOSPACE alarm refuses puts and new leases, but neither reads nor deletes, until it is disarmed", async () => {
  const client = await cluster.follower();
  const [alarm, key] = [{ memberID: "0", alarm: "NOSPACE" }, bytes("k")];
  const alarms = async (action: string) =>
    (await client.call("Maintenance/Alarm", { action, ...alarm })).alarms;
  expect(await alarms("ACTIVATE")).toEqual([alarm]);
  expect(await alarms("GET")).toEqual([alarm]);
  const refused = [
    client.put("k"),
    client.call("KV/Txn", { failure: [{ request_put: { key } }] }),
    client.call("Lease/LeaseGrant", { TTL: 60 }),
  ];
  expect(await Promise.all(refused.map(failure))).toEqual(
    refused.map(() => "8 etcdserver: mvcc: database space exceeded"),
  );
  await client.delete("k");
  await client.call("KV/Range", { key });
  expect((await client.call("Maintenance/Status")).errors).toEqual(["alarm:NOSPACE"]);
  expect(await alarms("DEACTIVATE")).toEqual([alarm]);
  expect(await alarms("DEACTIVATE")).toEqual([]);
  await client.put("k");
});

test("a member that has not started has peer URLs, which can change, but no name", async () => {
  const client = await cluster.follower();
  const add = (url: string) => client.call("Cluster/MemberAdd", { peerURLs: [url], isLearner: true });
  const { member } = await add("http://127.0.0.1:1");
  const { ID } = member;
  expect(member).toMatchObject({
    name: "",
    peerURLs: ["http://127.0.0.1:1"],
    clientURLs: [],
    isLearner: true,
  });
  const peerURLs = ["http://127.0.0.1:2", "http://127.0.0.1:3"];
  expect((await client.call("Cluster/MemberUpdate", { ID, peerURLs })).members).toContainEqual({
    ...member,
    peerURLs,
  });
  expect(await failure(add("http://127.0.0.1:2"))).toBe("9 etcdserver: Peer URLs already exists");
  expect(await failure(add("127.0.0.1:4"))).toBe("3 etcdserver: given member URLs are invalid");
  expect(await failure(client.call("Cluster/MemberUpdate", { ID: 77, peerURLs }))).toBe(
    "5 etcdserver: member not found",
  );
  expect(await failure(client.call("Cluster/MemberPromote", { ID }))).toBe(
    "9 etcdserver: can only promote a learner member which is in sync with leader",
  );
  await client.call("Cluster/MemberRemove", { ID });
});

async function memberIds(): Promise<readonly string[]> {
  return (await cluster.client().call("Cluster/MemberList")).members.map(({ ID }) => ID);
}

onlyRaftKv.test("a server at the address of two members answers only for itself", async () => {
  // Requests of a past term are answered, and change nothing.
  const [term, leaderId] = [1, 2];
  await waitFor("term 1 is over", async () => {
    const state = await cluster.deployment.server(1).call("GetState", {}, 60_000);
    if (state.term > term) return true;
    await cluster
      .client()
      .call("Maintenance/MoveLeader", { targetID: (await memberIds())[state.isLeader ? 0 : 1] });
    return false;
  });
  const info = { position: { index: 1, term }, totalBytes: 1, checksum: "00000000" };
  const requests: readonly PeerRequest[] = [
    { kind: "requestVote", term, candidateId: 2, lastLogIndex: 0, lastLogTerm: 0, preVote: true },
    {
      kind: "appendEntries",
      term,
      leaderId,
      prevLogIndex: 0,
      prevLogTerm: 0,
      entries: [],
      leaderCommit: 0,
      round: 0,
    },
    { kind: "snapshotChunk", term, leaderId, info, offset: 0, data: bytes("") },
    { kind: "timeoutNow", term, leaderId },
  ];
  const transport = new PeerTransport(
    "",
    () => cluster.deployment.address(1),
    60_000,
    // As an earlier release, which does not ask who answers before it sends.
    Object.assign(
      NO_CREDENTIALS_AUTHENTICATOR.dialer.withCredentials(() => []),
      { withExpectedMember: () => NO_CREDENTIALS_AUTHENTICATOR.privilegedDialer },
    ),
  );
  transport.setPeers([0, 1].map((id) => ({ id, address: "", voter: true })));
  for (const request of requests) {
    const send = (to: number) => new Promise((settle) => transport.send(to, request, settle));
    await waitFor(`server 1 answers ${request.kind}`, () => send(1));
    expect(await send(0)).toBeNull();
  }
  transport.close();
});

onlyRaftKv.longTest("a member cannot move to another name of another member's address", async () => {
  const peerURLs = [`http://localhost:${cluster.deployment.basePort}`];
  const [, ID] = await memberIds();
  expect(await failure(cluster.client().call("Cluster/MemberUpdate", { ID, peerURLs }))).toBe(
    "9 etcdserver: Peer URLs already exists",
  );
});

onlyRaftKv.longTest("any server moves the leadership, and removes a member", async () => {
  const client = cluster.client(0);
  const ids = await memberIds();
  for (const target of [1, 2, 0])
    await waitFor(`server ${target} leads`, async () => {
      expect((await client.call("Maintenance/MoveLeader", { targetID: ids[target] })).header).toBeNull();
      return (await cluster.leader()).id === target;
    });
  const { members } = await cluster.client(1).call("Cluster/MemberRemove", { ID: ids[2] });
  expect(members.map(({ ID }) => ID)).toEqual(ids.slice(0, 2));
  await waitFor("server 1 knows it", async () => {
    return (await cluster.client(1).call("Cluster/MemberList")).members.length === 2;
  });
});
