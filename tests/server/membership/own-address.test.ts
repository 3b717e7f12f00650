import { expect, test } from "bun:test";
import type { PeerUrlSelector } from "../../../src/net/peer-urls.ts";
import type { ServerStatus } from "../../../src/net/wire/wire.ts";
import { serve } from "../lifecycle/scripted-member.ts";
import { EXISTING_FILES_ONLY_INTENT } from "../../../src/server/lifecycle/model/intent.ts";
import { announceNewPeerUrl } from "../../../src/server/membership/moved-member.ts";
import { watchOwnAddress } from "../../../src/server/membership/own-address.ts";
import { capturedLog } from "../lifecycle/steps/captured-log.ts";
import { ScriptedPeers, voters } from "../lifecycle/steps/scripted-peers.ts";

test("P19: a member that has found itself at its address asks again only when that changes", async () => {
  const peers = new ScriptedPeers();
  peers.set(0, { processId: "this" });
  const watching = watchOwnAddress(peers.running, peers.stop);
  expect([await peers.outcomeOf(watching, 20_000), peers.requestsOf("Status").length]).toEqual([
    "pending",
    1,
  ]);
  peers.set(5, { id: 0, processId: "other" });
  peers.own.configuration[0] = { id: 0, address: "m5:2380", voter: true };
  expect(await peers.outcomeOf(watching, 5100)).toContain(
    "duplicate of server 0: it is already running at m5:2380",
  );
  expect(peers.requestsOf("Claim")).toMatchObject([{ host: 5, id: 0, members: [] }]);
});

const MOVED = [{ id: 0, address: "m1:2380", voter: true }];

test.each<[string, Record<number, Partial<ServerStatus>>, number[], string | RegExp]>([
  ["its original", { 0: {} }, [0, 1, 2], "is a duplicate"],
  ["the original of a cluster of one", { 0: {} }, [0], "pending"],
  ["its original, after its removal", { 0: {} }, [1, 2], "pending"],
  ["another cluster", { 0: { clusterId: "other" } }, [0, 1, 2], "pending"],
  [
    "itself at another member's address",
    { 0: { id: 1 }, 1: { id: 0, processId: "this" } },
    [0, 1, 2],
    /the address of server 1.*swapped/,
  ],
  [
    "itself at an address that it was given",
    { 1: { id: 0, processId: "this" }, 2: { members: MOVED } },
    [0, 1, 2],
    "pending",
  ],
])("P19: a member that finds %s", async (_, statuses, ids, outcome) => {
  const peers = new ScriptedPeers();
  peers.own.configuration = voters(...ids);
  const watching = watchOwnAddress(peers.running, peers.stop);
  await peers.pass(100);
  for (const [host, status] of Object.entries(statuses)) peers.set(Number(host), status);
  expect(await peers.outcomeOf(watching, 500)).toMatch(outcome);
});

const urlOf = (host: string) => ({ host, port: 2380, isTls: false });

function moved(peers: ScriptedPeers, own: readonly string[], listed: string, ids = [0, 1, 2]): Promise<void> {
  const members = voters(...ids).map(({ id, address }) => ({
    id,
    address,
    urls: [urlOf(id === 0 ? listed : "other")],
  }));
  const urls = { advertisedUrls: own.map(urlOf), members: () => members } as unknown as PeerUrlSelector;
  return announceNewPeerUrl(
    peers.clock,
    peers.server.authenticator,
    urls,
    0,
    "c",
    peers.stop,
    EXISTING_FILES_ONLY_INTENT,
  );
}

test.each([
  [["0.0.0.0", "::", "127.0.0.1", "new"], "m0", [0, 1, 2], "new"],
  [["127.0.0.2"], "127.0.0.1", [0, 1, 2], "127.0.0.2"],
  [["new", "m0"], "m0", [0, 1, 2], null],
  [["new"], "m0", [1, 2], null],
  [["new"], "m0", [0], null],
])(
  "a member at %j that is listed at %s among %j reports %p, with one warning",
  async (own, listed, ids, reported) => {
    using logged = capturedLog();
    const peers = new ScriptedPeers();
    expect(await peers.outcomeOf(moved(peers, own, listed, ids), 1500)).toBe("pending");
    expect(peers.requestsOf("Publish")).toMatchObject(
      reported === null
        ? []
        : Array.from({ length: 4 }, () => ({ id: 0, peerUrl: `http://${reported}:2380` })),
    );
    expect(logged.lines).toHaveLength(reported === null ? 0 : 1);
  },
);

test("P19: a copy does not report a move after its original has answered, also when that is down later", async () => {
  const peers = new ScriptedPeers();
  peers.set(0, {});
  const reporting = moved(peers, ["new"], "m0");
  await peers.pass(500);
  peers.down(0);
  expect([await peers.outcomeOf(reporting, 3000), peers.requestsOf("Publish")]).toEqual(["pending", []]);
});

test.each([
  [null, 7],
  [0, 2],
  [1, 0],
])(
  "P19: with the leader %p, another cluster at a member's address gets %d claims in seven polls",
  async (leaderId, claims) => {
    const peers = new ScriptedPeers();
    peers.own.leaderId = leaderId;
    peers.set(2, { clusterId: "other" });
    const { running: watching } = await serve(peers);
    expect(await peers.outcomeOf(watching, 6500)).toBe("pending");
    expect(peers.requestsOf("Claim")).toMatchObject(
      Array.from({ length: claims }, () => ({ host: 2, id: 2, clusterId: "c" })),
    );
    peers.own.leaderId = null;
    peers.answers.CheckPeer = () => ({ formerClusters: ["c"] });
    expect(await peers.outcomeOf(watching, 1000)).toMatch(
      /has replaced cluster c.*writes that the new cluster lacks/,
    );
  },
);
