import { expect, test } from "bun:test";
import { defaultConfig } from "../../../../src/base/config/config.ts";
import { PeerReconnectDetector } from "../../../../src/engine/node/checks/peer-reconnect-watch.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { callMemberOnce } from "../../../../src/net/probe.ts";
import type { ClusterSite } from "../../../../src/sim/lifecycle/site.ts";
import { atSite } from "../../../server/recording/simulated-site.ts";
import { longTest } from "../../../long-test.ts";

const raft = { tickMs: 50, heartbeatMs: 100, electionTimeoutMinMs: 4000, electionTimeoutMaxMs: 8000 };

async function leaderOf(site: ClusterSite) {
  const statuses = await Promise.all(site.machines.map((machine) => site.statusOf(machine)));
  const { id, term } = statuses.find((status) => status?.role === "leader") ?? {};
  return id === undefined ? null : { id, term };
}

longTest.each([0, 1, 2])(
  "E15: a majority that returns elects without a timeout, and a late member deposes no leader (seed %d)",
  (seed) =>
    atSite(seed, async (site) => {
      await site.bootstrap();
      for (const machine of site.machines) {
        machine.kill();
        machine.config = { ...defaultConfig(), raft };
      }
      for (const machine of site.machines.slice(1)) machine.start();
      await site.sleep(1000);
      const leader = await leaderOf(site);
      expect(leader).not.toBeNull();
      site.machines[0].start();
      await site.sleep(1000);
      expect(await leaderOf(site)).toEqual(leader);

      for (const { host } of site.machines) site.isolatedHosts.add(host);
      await site.sleep(20_000);
      site.isolatedHosts.clear();
      await site.sleep(1500);
      expect(await leaderOf(site)).not.toBeNull();
    }),
);

longTest("E15: a candidate with an older log that deposes the leader costs no timeout", () =>
  atSite(0, async (site) => {
    await site.bootstrap();
    for (const machine of site.machines) {
      machine.kill();
      machine.config = { ...defaultConfig(), raft };
    }
    for (const machine of site.machines.slice(1)) machine.start();
    await site.sleep(5000);
    const request = {
      clusterId: site.expectedClusterId,
      term: 50,
      candidateId: 0,
      lastLogIndex: 0,
      lastLogTerm: 0,
    };
    for (const { address } of site.machines.slice(1))
      await callMemberOnce(site.authenticator.privilegedDialer, address, "RequestVote", request, 1000);
    await site.sleep(1000);
    expect(await leaderOf(site)).toMatchObject({ term: 51 });
  }),
);

test("E15: a member stands early only with a majority in reach, and overtakes one candidate", () => {
  const configuration = initialConfiguration([0, 1, 2, 3, 4]);
  const state = { leaderId: null, currentTerm: 1, votedFor: null, configuration, reached: 0, stood: 0 };
  const watch = new PeerReconnectDetector({
    raft: {
      status: () => state,
      minElectionTicks: 20,
      farthestVoterRoundTripTicks: 0,
      handlePeerReconnected: () => (state.stood += 1),
    } as never,
    raftOptions: { heartbeatTicks: 2 },
    transport: { connectAndCountReachablePeers: () => state.reached },
    tickMs: 50,
    wake: () => {},
  });
  const stood = [{ reached: 1 }, { reached: 2 }, { currentTerm: 2 }, { currentTerm: 3 }].map((change) => {
    Object.assign(state, change);
    for (let tick = 0; tick < 10; tick++) watch.tick();
    return state.stood;
  });
  expect(stood).toEqual([0, 1, 2, 2]);
});
