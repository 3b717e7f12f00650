import { describe, expect, test } from "bun:test";
import { createServer, type Socket } from "node:net";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { createServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { GrpcError, STATUS } from "../../../../src/net/grpc/status.ts";
import { MEMBER_READING_COPY_ERROR_REASON } from "../../../../src/routing/calls/server-clients.ts";
import { ForcedStartMarker } from "../../../../src/server/lifecycle/facts/force-mark.ts";
import { forceNewCluster } from "../../../../src/server/lifecycle/steps/forcing.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { FakeMember, newServer, STATE_DIR } from "./fake-member.ts";
import { ALONE, IDENTITY, refuseAsStarting, serve, startsWithoutServing } from "../scripted-member.ts";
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

function rejectWith(status: number, reason = ""): () => never {
  return () => {
    throw new GrpcError(status, "no", [], reason);
  };
}

type Answers = ScriptedPeers["answers"];

/** By what server 1 does, the answers in which it differs from the leader of a forced cluster. */
const UNCLEAR_ANSWERS: [string, Answers][] = [
  ["begins to serve between two calls", { Status: refuseAsStarting }],
  [
    "does not send its notice in time",
    { Status: refuseAsStarting, ReadFile: rejectWith(STATUS.deadlineExceeded) },
  ],
  ["does not name its former clusters in time", { CheckPeer: rejectWith(STATUS.deadlineExceeded) }],
  [
    "reads a copy of its files",
    {
      Status: rejectWith(STATUS.unavailable, MEMBER_READING_COPY_ERROR_REASON),
      ReadFile: rejectWith(STATUS.unavailable),
    },
  ],
];

function answerAsForcedCluster(peers: ScriptedPeers): void {
  peers.set(1, { clusterId: "new", members: voters(1), role: "leader" });
  peers.answers.Status = () => peers.statuses[1] ?? {};
  peers.answers.ReadFile = rejectWith(STATUS.failedPrecondition);
  peers.answers.CheckPeer = () => ({ formerClusters: ["c"] });
}

describe.each(UNCLEAR_ANSWERS)("B10: a force beside a member that %s", (_, unclear) => {
  test.each<[string, (peers: ScriptedPeers) => void, RegExp]>([
    ["has forced a cluster", answerAsForcedCluster, /is refused: .* has already forced a new cluster/],
    ["stays unclear", () => {}, /is refused: .* is running, and its log cannot be read/],
    [
      "stalls for good",
      (peers) => (peers.answers.Status = () => new Promise(() => {})),
      /is refused: .* is running, and its log cannot be read/,
    ],
    ["exits", (peers) => peers.down(1), NEW_ID],
  ])("waits to learn that it %s", async (_then, change, outcome) => {
    const peers = await memberOfThree();
    answerAsForcedCluster(peers);
    Object.assign(peers.answers, unclear);
    const forcing = start(peers, FORCE).then(({ clusterId }) => clusterId);
    expect(await peers.outcomeOf(forcing, 1000)).toBe("pending");
    change(peers);
    expect(await peers.outcomeOf(forcing, 15_000)).toMatch(outcome);
  });
});

test("B6: a force does not wait for a member that starts without files", async () => {
  const peers = await memberOfThree();
  peers.set(1, {});
  Object.assign(peers.answers, { Status: refuseAsStarting, ReadFile: rejectWith(STATUS.unavailable) });
  expect(await force(peers)).toMatch(NEW_ID);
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
