import { expect, spyOn, test } from "bun:test";
import { pause } from "../../../src/base/clock.ts";
import { MemberRpcClients } from "../../../src/routing/calls/server-clients.ts";
import * as dialing from "../../../src/net/dialing/network.ts";
import { openPlaintextSocket } from "../../../src/net/grpc/client/client-socket.ts";
import { TlsError } from "../../../src/net/grpc/socket-problem.ts";
import type { TcpSocket } from "../../../src/net/grpc/tcp-socket.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { listPeerDialFailures, PeerConnectionMonitor } from "../../../src/server/peer-watch.ts";
import { watchOwnAddress } from "../../../src/server/membership/own-address.ts";
import { ScriptedPeers } from "../../server/lifecycle/steps/scripted-peers.ts";

/** Member 0, whose members have names. The name of member 1 has these addresses. */
function named(...ips: readonly string[]) {
  const peers = new ScriptedPeers();
  peers.own.configuration = [0, 1, 2].map((id) => ({ id, address: `m${id}.test:2380`, voter: true }));
  peers.answers.ping = (_, host) => ({ error: `m${host}` });
  const { dnsOverrides, dnsFaultByHost } = peers.network.simDns;
  dnsOverrides.set("m1", ips);
  const clientOf = (id: number) =>
    new RpcClient(
      "KeyValueStore",
      `m${id}.test:2380`,
      peers.server.authenticator.dialer.withExpectedMember({ clusterId: "c", id }),
    );
  const first = clientOf(1);
  /** Resolves to the machine that answers, or to the error. */
  const call = (maxMs: number, client = first) =>
    peers.outcomeOf(
      client.call("ping", {}, 60_000).then(({ error }) => error),
      maxMs,
    );
  return { peers, records: dnsOverrides, faults: dnsFaultByHost, clientOf, call };
}

test("N2: the member is found behind addresses that are dead, closed, empty or of other members and clusters", async () => {
  const { peers, call } = named("ip1", "m9", "m2", "m3", "m4", "m1");
  peers.set(3, { id: 1, clusterId: "other" });
  peers.set(4, { id: 1, clusterId: "" });
  expect([await call(200), peers.requestsOf("ping")]).toEqual(["m1", [{ host: 1 }]]);
});

test.each([
  ["m2", "wrongMember", "at m2, server 2 of this cluster answers"],
  ["m9", "refused", "at m9, the port is closed"],
  ["ip1", "silent", "at ip1, no handshake in time"],
  ["", "noAddress", "the DNS lookup of m1.test fails: the name does not exist"],
])(
  "N3: a name that leads to %p has the cause %s, which is logged once, and ends",
  async (ip, cause, detail) => {
    const { peers, records, faults, call } = named(ip);
    if (ip === "") faults.set("m0", "unknown");
    void new PeerConnectionMonitor(peers.running, peers.node, "c").run(peers.stop);
    expect(await call(2000)).toEndWith(detail);
    await peers.pass(30_000);
    expect(listPeerDialFailures(peers.running, peers.node)).toEqual([{ id: 1, cause, detail }]);
    expect(peers.lines).toEqual([expect.stringContaining(detail)]);
    records.clear();
    faults.clear();
    expect([await call(10), listPeerDialFailures(peers.running, peers.node)]).toEqual(["m1", []]);
    await peers.pass(500);
    expect(peers.linesWith("connected to a member again")).toHaveLength(1);
  },
);

test("N2: a process without files gets calls, but only until the name leads to the member", async () => {
  const { peers, records, call } = named("m4");
  peers.set(4, { clusterId: "" });
  expect(await call(10)).toBe("m4");
  records.clear();
  await peers.pass(1500);
  expect(await call(1)).toBe("m1");
});

test("N1: a new connection does not wait for a silent name server, which is logged", async () => {
  const { peers, faults, clientOf, call } = named("m1");
  void new PeerConnectionMonitor(peers.running, peers.node, "c").run(peers.stop);
  await call(10);
  faults.set("m0", "silent");
  await peers.pass(60_000);
  expect(await call(2, clientOf(1))).toBe("m1");
  await peers.pass(3000);
  expect(peers.linesWith("DNS fails")).toHaveLength(1);
});

test("N3: a forgotten connection ends within a second, and the others before they are used", async () => {
  const { peers, clientOf, call } = named("m1");
  const other = clientOf(1);
  expect([await call(10), await call(10, other)]).toEqual(["m1", "m1"]);
  peers.network.blackholeConnections("m1");
  expect(await call(1000)).toEndWith("the connection has gone silent");
  await peers.pass(260);
  expect([await call(2), await call(2, other)]).toEqual(["m1", "m1"]);
  peers.network.blackholeConnections("m1");
  await peers.pass(3000);
  expect(await call(2)).toBe("m1");
});

test("N3: a forgotten connection ends within a second, also if the member was slow when it was opened", async () => {
  const { peers, call } = named("m1");
  let delayMs = 450;
  peers.answers.Status = (_, host) => pause(peers.clock, delayMs).then(() => peers.statuses[host]);
  expect(await call(1000)).toBe("m1");
  delayMs = 0;
  for (let turn = 0; turn < 30; turn++) await Promise.all([call(2), peers.pass(100)]);
  peers.network.blackholeConnections("m1");
  expect(await call(1000)).toEndWith("the connection has gone silent");
});

test("N3: an idle connection is probed with a silent one, also if a new connection exists already", async () => {
  const { peers, clientOf, call } = named("m1");
  const idle = clientOf(1);
  await call(10);
  await call(10, idle);
  peers.network.blackholeConnections("m1");
  expect(await call(300)).toBe("pending");
  expect(await call(10, clientOf(1))).toBe("m1");
  await peers.pass(1200);
  expect(await call(2, idle)).toBe("m1");
});

test("N3: a slow call keeps its connection, but not after another process of the member has answered", async () => {
  const { peers, clientOf, call } = named("m1");
  peers.answers.GetState = () => new Promise(() => {});
  const slow = clientOf(1).call("GetState", {}, 60_000);
  expect([await peers.outcomeOf(slow, 30_000), peers.requestsOf("Status").length]).toEqual(["pending", 1]);
  peers.set(1, { processId: "next" });
  await call(10);
  await expect(slow).rejects.toMatchObject({ code: "unknownOutcome" });
});

test("N5: members with each other's addresses are found while their names are stale", async () => {
  const { peers, records, clientOf, call } = named("m2");
  records.set("m2", ["m1"]);
  await call(10);
  await call(10, clientOf(2));
  await peers.pass(200);
  expect(await call(10)).toBe("m1");
});

test.each([
  ["this", 1],
  ["original", 0],
])("N5: with the process %p at its name, a member announces itself %d times", async (processId, times) => {
  const { peers, call } = named("m1");
  peers.set(0, { processId });
  void new PeerConnectionMonitor(peers.running, peers.node, "c").run(peers.stop);
  await call(10);
  await peers.pass(10_000);
  expect(peers.requestsOf("Announce")).toHaveLength(times);
});

test("N2: a member that finds itself at the name of another one warns once, and goes on", async () => {
  const { peers, records } = named("m0");
  records.set("m0", ["m1"]);
  peers.set(0, { processId: "this" });
  expect(await peers.outcomeOf(watchOwnAddress(peers.running, peers.stop), 60_000)).toBe("pending");
  expect(peers.linesWith("DNS may be out of date")).toHaveLength(1);
});

test.each([
  ["another cluster", "other", 1, true],
  ["another cluster, while this one has no leader", "other", null, false],
  ["a process without files", "", 1, false],
])("N2: a member that has moved finds %s at its address", async (_, clusterId, leaderId, isTold) => {
  const { peers, records } = named("m1");
  records.set("m0", ["m4"]);
  peers.set(4, { id: 0, clusterId });
  peers.own.leaderId = leaderId;
  expect(await peers.outcomeOf(watchOwnAddress(peers.running, peers.stop), 400)).toBe("pending");
  expect(peers.requestsOf("Claim")).toMatchObject(isTold ? [{ host: 4, clusterId: "c", id: 0 }] : []);
});

test("N1: an unsteady name server is logged once, and so is its recovery, also without a new connection", async () => {
  const { peers, faults, clientOf, call } = named("m1");
  void new PeerConnectionMonitor(peers.running, peers.node, "c").run(peers.stop);
  for (let round = 0; round < 6; round++) {
    if (round % 2 === 0) faults.clear();
    else faults.set("m0", "unknown");
    await call(10, clientOf(1));
    await peers.pass(2000);
  }
  faults.clear();
  await peers.pass(60_000);
  expect(peers.lines).toEqual([expect.stringContaining("DNS fails"), expect.stringContaining("DNS knows")]);
});

test("N2: a member of the same cluster behind a stale name is not reported as a stranger", async () => {
  const { peers } = named("m2");
  const cluster = { clusterId: "c", members: peers.own.configuration };
  const clients = new MemberRpcClients(cluster, peers.server.authenticator.dialer);
  expect(await peers.outcomeOf(clients.fetchStatusOrFailure(1, 500), 500)).toEqual({
    id: 1,
    status: null,
    failureDetails: {
      failure: { id: 1, cause: "wrongMember", detail: "at m2, server 2 of this cluster answers" },
    },
  });
});

test("N5: members that have swapped their IP addresses are found although their certificates stop the greeting", async () => {
  const { peers, records, clientOf, call } = named("m2");
  records.set("m2", ["m1"]);
  using _ = spyOn(dialing, "openByteStream").mockImplementation(({ address }, ip) => {
    const socket = openPlaintextSocket(address, ip) as TcpSocket;
    if (!address.startsWith(ip)) setImmediate(() => socket.onError(new TlsError("another name")));
    return socket;
  });
  const second = clientOf(2);
  expect(await call(500)).toEndWith("another name");
  await call(500, second);
  await peers.pass(500);
  expect([await call(500), await call(500, second)]).toEqual(["m1", "m2"]);
});
