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
