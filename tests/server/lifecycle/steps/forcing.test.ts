import { expect, test } from "bun:test";
import { createServer, type Socket } from "node:net";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { createServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { readIdentities } from "../../../../src/engine/storage/state-file.ts";
import { ForceMark } from "../../../../src/server/lifecycle/facts/force-mark.ts";
import type { RaftStatus } from "../../../../src/engine/raft/raft.ts";
import {
  createOrForce,
  heedRefusal,
  untilClusterReplaced,
} from "../../../../src/server/lifecycle/steps/forcing.ts";
import type { NewServer } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { FakeMember, newServer, STATE_DIR } from "./fake-member.ts";
import { systemClock } from "../../../../src/server/system.ts";
import { longTest } from "../../../long-test.ts";

const NEVER = new AbortController().signal;

async function memberOfThree(basePort: number): Promise<NewServer> {
  const server = newServer(basePort, 0);
  const members = initialConfiguration([0, 1, 2], (id) => `127.0.0.1:${basePort + id}`);
  await createServerStorage(server.fs, STATE_DIR, { clusterId: "old", serverId: 0, members });
  return server;
}

/** Resolves to the id of the cluster after a start with the flag. */
async function force(server: NewServer): Promise<string | undefined> {
  await heedRefusal(server.fs, { ...server, forced: { bump: 0 } });
  await createOrForce({ ...server, log: server.system.createLogger("server") }, null, { bump: 0 }, NEVER);
  return (await readIdentities(server.fs, STATE_DIR))[0]?.clusterId;
}

test("B6: the flag acts again only after a start without it", async () => {
  const server = await memberOfThree(await freePorts(3));
  const first = await force(server);
  expect(first).not.toBe("old");
  expect(await force(server)).toBe(first);
  await new ForceMark(server.fs, STATE_DIR, 0).clear();
  expect(await force(server)).not.toBe(first);
});

test("B6: a server that got its files with the flag is not forced at its next start", async () => {
  const server = newServer(await freePorts(1), 0);
  const members = initialConfiguration([0]);
  const cluster = { members, clusterId: "first", sharedFlags: "" };
  await createOrForce(
    { ...server, log: server.system.createLogger("server") },
    { kind: "bootstrap", ...cluster },
    { bump: 0 },
    NEVER,
  );
  expect(await force(server)).toBe("first");
});

test("B6: the flag is refused while another member leads the cluster, and then until a start without it", async () => {
  const basePort = await freePorts(3);
  const server = await memberOfThree(basePort);
  const other = await FakeMember.start(basePort + 2, { id: 2, clusterId: "old", role: "leader" });
  try {
    await expect(force(server)).rejects.toThrow(/is refused: server 2 at .* leads the cluster/);
    other.status = { ...other.status, role: "follower" };
    await expect(force(server)).rejects.toThrow("waits for an operator");
    await heedRefusal(server.fs, { ...server, forced: null });
    expect(await force(server)).not.toBe("old");
  } finally {
    await other.close();
  }
});

test("B6: a force heeds a member that only another one lists", async () => {
  const basePort = await freePorts(4);
  const members = initialConfiguration([0, 1, 2, 3], (id) => `127.0.0.1:${basePort + id}`);
  const status = { clusterId: "old", members, lastLogTerm: 0 };
  const known = await FakeMember.start(basePort + 1, { ...status, id: 1 });
  const added = await FakeMember.start(basePort + 3, { ...status, id: 3, lastLogIndex: 5 });
  try {
    await expect(force(await memberOfThree(basePort))).rejects.toThrow(/server 3 .* more complete log/);
  } finally {
    await Promise.all([known.close(), added.close()]);
  }
});

longTest("B6: a force heeds a member that leaves its first connections unanswered", async () => {
  const basePort = await freePorts(3);
  const accepted = Promise.withResolvers<void>();
  const sockets: Socket[] = [];
  const silent = createServer((socket) => {
    // One for the status, and one for the files.
    if (sockets.push(socket.on("error", () => {})) === 2) accepted.resolve();
  }).listen(basePort + 2, "127.0.0.1");
  const outcome = force(await memberOfThree(basePort)).catch(String);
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
  const basePort = await freePorts(2);
  const survivor = await FakeMember.start(basePort + 1, { id: 1, clusterId: "new", role: "leader" });
  survivor.formerClusters = ["old"];
  const configuration = initialConfiguration([0, 1], (id) => `127.0.0.1:${basePort + id}`);
  const pollOnce = (clusterId: string): Promise<void> => {
    const stop = new AbortController();
    const status = () => (stop.abort(), { id: 0, leaderId: null, configuration } as RaftStatus);
    return untilClusterReplaced(
      { clock: systemClock, ...newServer(basePort, 0), node: { status }, clusterId },
      stop.signal,
    );
  };
  try {
    await expect(pollOnce("old")).rejects.toThrow("has replaced cluster old with --force-new-cluster");
    expect(await pollOnce("unrelated")).toBeUndefined();
  } finally {
    await survivor.close();
  }
});
