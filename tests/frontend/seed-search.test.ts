/** A frontend that starts while a member's machine is down serves at once. */
import { expect, test } from "bun:test";
import { backupRelayService } from "../../src/api/backup/backup-relay.ts";
import { journalService } from "../../src/api/journal/journal-service.ts";
import type { CallContext } from "../../src/api/rpc-server.ts";
import { defaultConfig } from "../../src/base/config/config.ts";
import { deadlineIn } from "../../src/base/deadline.ts";
import { startFrontendWithoutSupervisor } from "../../src/frontend/frontend.ts";
import { findCluster } from "../../src/frontend/seed-search.ts";
import { ClusterConnection } from "../../src/routing/calls/cluster-connection.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { anonymousCall } from "../api/call-context.ts";
import { ScriptedPeers, voters } from "../server/lifecycle/steps/scripted-peers.ts";

const SEEDS = voters(1, 2, 3).map(({ address }) => ({ id: null, address }));
const SLOW_MS = 500;

/** Searches while server 3 answers late. */
function search(peers: ScriptedPeers, third: object = {}) {
  peers.set(3, third);
  peers.answers.Status = async (_, host) => {
    if (host === 3) await Bun.sleep(SLOW_MS);
    return peers.statuses[host];
  };
  return findCluster(peers.server.authenticator.dialer, SEEDS, peers.log, peers.stop);
}

test("P10: the search does not wait for a seed once most have answered, among them their leader", async () => {
  const peers = new ScriptedPeers();
  expect(await peers.outcomeOf(search(peers), 50)).toEqual({ clusterId: "c", members: voters(0, 1, 2) });
});

test("P10: the search waits for a late seed, which may lead with newer members", async () => {
  const peers = new ScriptedPeers();
  peers.set(1, { role: "follower" });
  const found = search(peers, { role: "leader", term: 4, members: voters(3, 4, 5) });
  expect(await peers.outcomeOf(found, SLOW_MS + 50)).toEqual({ clusterId: "c", members: voters(3, 4, 5) });
});

test("P10: the search does not take the leader of another cluster for answering first", async () => {
  const peers = new ScriptedPeers();
  peers.set(1, { clusterId: "other" });
  expect(await peers.outcomeOf(search(peers), SLOW_MS + 50)).toMatchObject({ clusterId: "c" });
});

test.each([
  ["finds its cluster again at the seeds", "c", [0, 1, 2]],
  ["does not go over to another cluster at the seeds", "other", [4, 5]],
])("a frontend whose members have all been replaced %s", async (_, clusterId, memberIds) => {
  const peers = new ScriptedPeers();
  const { authenticator } = peers.server;
  peers.setBoth({ role: "follower", members: voters(4, 5) });
  const config = { ...defaultConfig(), baseAddress: "0.0.0.0" };
  const options = { config, tls: null, authenticator, seeds: SEEDS, fs: peers.disk.mount(), version: "" };
  const frontend = await startFrontendWithoutSupervisor(options);
  await peers.pass(500);
  peers.set(1, { clusterId, role: "leader", members: voters(0, 1, 2) });
  await peers.pass(1000);
  const client = new RpcClient("FrontEnd", `m0:${config.frontEnd.port}`, authenticator.dialer);
  const status = client.call("Status", {}, 2000).then(({ members }) => members.map(({ id }) => id));
  expect(await peers.outcomeOf(status, 2000)).toEqual(memberIds);
  await peers.outcomeOf(frontend.stop());
});

test("a leader that answers at a seed counts as found only once it answers at its listed address", async () => {
  const peers = new ScriptedPeers();
  peers.set(1, { role: "leader", members: voters(0, 1, 2) });
  const { dialer } = peers.server.authenticator;
  const connection = new ClusterConnection({ cluster: { clusterId: "c", members: voters(4, 5) }, dialer });
  connection.learnFromStatus(peers.statuses[1] as never);
  expect(connection.cluster.members).toEqual(voters(0, 1, 2));
  expect(connection.leader).toBeNull();
  expect(await peers.outcomeOf(connection.waitForLeader(deadlineIn(1000)), 1000)).toMatchObject({ id: 1 });
  connection.close();
});

const CALLS = {
  Timeline: (current, call) => journalService(current, null).Timeline({ sinceMs: 0, clusterId: "" }, call),
  ReadLog: (current, call) => backupRelayService(current).ReadLog({ to: 1 } as never, call),
  ReportArchived: (current, call) => backupRelayService(current).ReportArchived({} as never, call),
} satisfies Record<string, (current: CurrentCluster, call: CallContext) => unknown>;

test.each(Object.entries(CALLS))(
  "%s waits for the search, and fails before its deadline",
  async (_, send) => {
    const peers = new ScriptedPeers();
    const answer = send(new CurrentCluster(peers.server.authenticator), anonymousCall(1000));
    expect(await peers.outcomeOf(answer, 700)).toBe("pending");
    expect(await peers.outcomeOf(answer, 200)).toBe("the cluster is being started or searched for");
  },
);

test("a waiting call goes to the cluster as soon as that is found", async () => {
  const peers = new ScriptedPeers();
  const current = new CurrentCluster(peers.server.authenticator);
  const answer = CALLS.Timeline(current, anonymousCall());
  await peers.pass(1000);
  current.set({ clusterId: "c", members: voters(1, 2) });
  expect(await peers.outcomeOf(answer, 50)).toMatchObject({ events: [] });
  current.set(null);
});
