import { expect, test } from "bun:test";
import { createServer, type Socket } from "node:net";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { createServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { ForcedStartMarker } from "../../../../src/server/lifecycle/facts/force-mark.ts";
import { forceNewCluster } from "../../../../src/server/lifecycle/steps/forcing.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { FakeMember, newServer, STATE_DIR } from "./fake-member.ts";
import { ALONE, IDENTITY, serve, startsWithoutServing } from "../scripted-member.ts";
import { ScriptedPeers, voters } from "./scripted-peers.ts";
import { longTest } from "../../../long-test.ts";
import { VirtualTime } from "../../../virtual-time.ts";

const start = startsWithoutServing();
const FORCE = { forceNewCluster: { revisionBump: 0 } };
const NEW_ID = /^\w{8}-0000-/;

/** The other members are down. */
async function memberOfThree(): Promise<ScriptedPeers> {
  const peers = new ScriptedPeers();
  peers.down(1, 2);
  await createServerStorage(peers.server.fs, STATE_DIR, IDENTITY);
  return peers;
}

/** Resolves to the id of the cluster after a start with the flag, or to the error. */
function force(peers: ScriptedPeers): Promise<string | undefined> {
  return peers.outcomeOf(
    start(peers, FORCE).then(({ clusterId }) => clusterId),
    1000,
  );
}

test("B6: the flag acts again only after a start without it", async () => {
  const peers = await memberOfThree();
  const first = await force(peers);
  expect(first).toMatch(NEW_ID);
  expect([await force(peers), peers.linesWith("is ignored").length]).toEqual([first, 1]);
  await new ForcedStartMarker(peers.server.fs, STATE_DIR, 0).clear();
  const second = await force(peers);
  expect(second).toMatch(NEW_ID);
  expect(second).not.toBe(first);
});

test("B6: a server that got its files with the flag is not forced at its next start", async () => {
  const peers = new ScriptedPeers();
  const creation = start(peers, { ...FORCE, howToCreateFiles: ALONE }).then(({ clusterId }) => clusterId);
  const first = await peers.outcomeOf(creation, 100);
  expect(first).toMatch(NEW_ID);
  expect(await force(peers)).toBe(first);
});

test("B6: the flag is refused while another member leads the cluster, and then until a start without it", async () => {
  const peers = await memberOfThree();
  peers.set(1, {});
  expect(await force(peers)).toMatch(/is refused: server 1 at .* leads the cluster/);
  peers.set(1, { role: "follower", leaderId: 0 });
  expect(await force(peers)).toContain("waits for an operator");
  await peers.outcomeOf(start(peers, {}));
  expect(await force(peers)).toMatch(NEW_ID);
});

test("B6: a force heeds a member that only another one lists", async () => {
  const peers = await memberOfThree();
  const status = { members: voters(0, 1, 2, 3), lastLogTerm: 0, leaderId: 0 };
  peers.set(2, status);
  peers.set(3, { ...status, lastLogIndex: 5 });
  expect(await force(peers)).toMatch(/server 3 .* more complete log/);
});

longTest("B6: a force heeds a member that leaves its first connections unanswered", async () => {
  const basePort = await freePorts(3);
  const accepted = Promise.withResolvers<void>();
  const sockets: Socket[] = [];
  const silent = createServer((socket) => {
    sockets.push(socket.on("error", () => {}));
    accepted.resolve();
  }).listen(basePort + 2, "127.0.0.1");
  const server = { ...newServer(basePort, 0), log: new VirtualTime().log };
  const members = initialConfiguration([0, 1, 2], (id) => `127.0.0.1:${basePort + id}`);
  await createServerStorage(server.fs, STATE_DIR, { clusterId: "old", serverId: 0, members });
  const outcome = forceNewCluster(
    server,
    new ForcedStartMarker(server.fs, STATE_DIR, 0),
    0,
    "new",
    null,
  ).catch(String);
  await accepted.promise;
  silent.close();
  const other = await FakeMember.start(basePort + 2, { id: 2, clusterId: "old", role: "leader" });
  try {
    expect(await outcome).toContain("leads the cluster");
  } finally {
    for (const socket of sockets) socket.destroy();
    await other.close();
  }
});

test("B7: a member stops beside the survivor of its cluster, but not beside that of another one", async () => {
  const peers = new ScriptedPeers();
  peers.set(1, { clusterId: "new", members: voters(1) });
  peers.answers.CheckPeer = () => ({ formerClusters: ["unrelated"] });
  const { running } = await serve(peers);
  expect(await peers.outcomeOf(running, 2000)).toBe("pending");
  peers.answers.CheckPeer = () => ({ formerClusters: ["c"] });
  const why = "has replaced cluster c with --force-new-cluster";
  expect(await peers.outcomeOf(running, 2000)).toContain(why);
  peers.down(1, 2);
  expect(await peers.outcomeOf(start(peers, {}), 100)).toContain(why);
});
