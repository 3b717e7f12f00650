import { expect, test } from "bun:test";
import { PeerTransport } from "../../src/net/peer-transport.ts";
import { ScriptedPeers, voters } from "../server/lifecycle/steps/scripted-peers.ts";

test.each([10, 1010, 7777, 61_010])(
  "F6: a member whose port was closed for %d ms is contacted within a second of its start",
  async (downMs) => {
    const peers = new ScriptedPeers();
    peers.down(1);
    const transport = new PeerTransport("c", () => "m1:2380", 300, peers.server.authenticator.dialer);
    transport.setPeers(voters(1));
    await peers.pass(downMs);
    expect(peers.requestsOf("Status")).toEqual([]);

    peers.set(1, {});
    await peers.pass(1000);
    expect(peers.requestsOf("Status")).toMatchObject([{ host: 1 }]);
    expect(transport.connectAndCountReachablePeers()).toBe(1);
    transport.close();
  },
);
