import { expect, test } from "bun:test";
import { AUTOMATIC, IDENTITY, serve } from "./scripted-member.ts";
import { ScriptedPeers, voters } from "./steps/scripted-peers.ts";

test("a member with --auto-join and without a leader finds the successor of its cluster outside its configuration", async () => {
  const peers = new ScriptedPeers();
  peers.down(1, 2);
  peers.set(3, { clusterId: "new", role: "leader", leaderId: 3, members: voters(3) });
  peers.answers.CheckPeer = () => ({ formerClusters: ["c"] });
  const listed = [{ name: "m3", address: "m3:2380", url: "http://m3:2380" }];
  const { running } = await serve(peers, IDENTITY, {
    ...AUTOMATIC,
    peers: { ...AUTOMATIC.peers, initialMembers: async () => listed },
  });
  expect(await peers.outcomeOf(running, 3000)).toBe("cluster c has been replaced");
});

test("a leader that came and went between two polls delays the advice to force a new cluster", async () => {
  const peers = new ScriptedPeers();
  peers.down(1, 2);
  Object.assign(peers.own, { currentTerm: 1, lastLogIndex: 1 });
  const listed = [0, 1, 2].map((n) => ({ name: `m${n}`, address: `m${n}:2380`, url: `http://m${n}:2380` }));
  const { health, incidents } = await serve(peers, IDENTITY, {
    ...AUTOMATIC,
    peers: { ...AUTOMATIC.peers, initialMembers: async () => listed },
  });
  await peers.pass(15_000);
  health.leaderLastSeenAtMs = peers.server.system.clock.nowMs();
  await peers.pass(15_000);
  expect(incidents.recoveryAdvice).not.toContain(":force:");
  await peers.pass(10_000);
  expect(incidents.recoveryAdvice).toContain(":force:");
});
