import { expect, test } from "bun:test";
import { getEventListeners } from "node:events";
import type { Member } from "../../../../src/engine/raft/entry.ts";
import { localFileChunkReader } from "../../../../src/engine/storage/rebuild/file-source.ts";
import { listSetAsideDirectories } from "../../../../src/engine/storage/rebuild/set-aside.ts";
import { logFileName, serverPaths, segmentFileName } from "../../../../src/engine/storage/server-files.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import {
  MEMBER_READING_COPY_ERROR_REASON,
  MEMBER_STARTING_ERROR_REASON,
} from "../../../../src/routing/calls/server-clients.ts";
import { GrpcError, STATUS } from "../../../../src/net/grpc/status.ts";
import { callMemberOnce } from "../../../../src/net/probe.ts";
import type { ServerStatus } from "../../../../src/net/wire/wire.ts";
import type { MemberFiles } from "../../../../src/server/files.ts";
import { ListeningPorts } from "../../../../src/server/open-ports.ts";
import type { ServerOptions } from "../../../../src/server/options.ts";
import {
  findUsableStateIfFilesWereCopied,
  recoverIfFilesWereCopied,
} from "../../../../src/server/lifecycle/steps/copied-member.ts";
import {
  rebuildIfDamaged,
  replaceFilesOfEarlierIncarnation,
} from "../../../../src/server/lifecycle/steps/rebuilding.ts";
import type { FileRepairContext } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { findMembersReadingCopies } from "../../../../src/server/lifecycle/steps/reading-notice.ts";
import { rejoinIfSnapshotCannotFit } from "../../../../src/server/lifecycle/steps/starting-over.ts";
import { flip, read, recordStart } from "../../../engine/storage/recovery/damaged-server.ts";
import { append, group, puts, term } from "../../../engine/storage/sample-log.ts";
import { longTest } from "../../../long-test.ts";
import { ScriptedPeers, voters } from "./scripted-peers.ts";

const LOG = `/state/server_0/${logFileName(1)}`;

/** Member 0 has written five entries. `supply` lets the others answer with a copy of its intact files. */
async function stopped(members: readonly Member[] = voters(0, 1, 2), options: Partial<ServerOptions> = {}) {
  const peers = new ScriptedPeers(options);
  const { server } = peers;
  const { fs, filePaths } = server;
  const identity = { clusterId: "c", serverId: 0, members, formerClusters: ["former"] };
  await createServerStorage(fs, "/state", identity);
  const { storage } = await openServerStorage(fs, "/state", 0);
  await storage.persist(group(term(2), append(...puts(1, 5, 2))));
  await storage.close();
  const intact = await read(fs, LOG);
  const copy = localFileChunkReader(peers.disk.copyDurableState().mount(), filePaths);
  return {
    peers,
    server,
    fs,
    identity,
    intact,
    supply: () => (peers.answers.ReadFile = async ({ name, offset }) => ({ data: await copy(name, offset) })),
    garble: () => fs.writeFile(LOG, flip(5)(flip(recordStart(intact, 2) + 9)(Buffer.from(intact)))),
    loseEnd: () => fs.writeFile(LOG, intact.subarray(0, recordStart(intact, 4))),
    recovered: async () => (await openServerStorage(peers.disk.mount(), "/state", 0)).recovered,
  };
}

const REJOINED = { identity: { incarnation: 20, formerClusters: ["former"] }, log: { entries: [] } };

test("P14: a member that gets its entries from the others forgets nothing, and keeps the damaged file", async () => {
  const { peers, server, garble, supply, recovered } = await stopped();
  expect(await rebuildIfDamaged(server)).toBe(false);
  await garble();
  supply();
  expect(await peers.outcomeOf(rebuildIfDamaged(server), 100)).toBe(true);
  expect(await recovered()).toMatchObject({ hardState: term(2), log: { entries: puts(1, 5, 2) } });
  expect(peers.repairs).toMatchObject([
    { why: expect.stringContaining("A copy is in /state/server_0/damaged-1-") },
  ]);
  expect(peers.lines).toEqual([expect.stringContaining("are damaged: rebuilding them")]);
});

test.each(["state file", "header of the log"])(
  "P14: a flipped bit in the %s needs no other member",
  async (place) => {
    const { peers, server, fs, recovered } = await stopped();
    const path = place === "state file" ? server.filePaths.stateFile : LOG;
    await fs.writeFile(path, flip(20)(await read(fs, path)));
    expect([await peers.outcomeOf(rebuildIfDamaged(server)), peers.lines]).toEqual([true, []]);
    expect((await recovered()).log.entries).toHaveLength(5);
  },
);

test("P9: a member whose log no other one has rejoins, by the members of the one that has applied most", async () => {
  const { peers, server, fs, recovered } = await stopped();
  peers.set(1, { role: "follower", members: voters(0, 1) });
  peers.set(2, { role: "leader", lastApplied: 9 });
  await fs.removeFile(LOG);
  expect(await peers.outcomeOf(rebuildIfDamaged(server), 100)).toBe(true);
  expect(await recovered()).toMatchObject(REJOINED);
  expect(peers.repairs).toMatchObject([{ why: expect.not.stringContaining("A copy") }]);
});

test("P18: retired files wait for a majority, and are then set aside although they are intact", async () => {
  const { peers, server, fs, supply, recovered } = await stopped();
  supply();
  peers.down(2);
  const replaced = replaceFilesOfEarlierIncarnation(server);
  expect([await peers.outcomeOf(replaced, 1000), peers.linesWith("are retired").length]).toEqual([
    "pending",
    2,
  ]);
  peers.set(2, {});
  expect(await peers.outcomeOf(replaced, 1000)).toBeUndefined();
  expect([await recovered(), (await listSetAsideDirectories(fs, server.filePaths)).length]).toMatchObject([
    REJOINED,
    1,
  ]);
});

test("P4: a waiting member says why once, serves its files only while there are no users, and notices a file that is put back", async () => {
  const { peers, server, fs, garble, intact } = await stopped();
  await garble();
  peers.setBoth({ clusterId: "other" });
  const rebuilt = rebuildIfDamaged(server);
  const readAsStranger = () =>
    peers.outcomeOf(
      callMemberOnce(
        server.authenticator.dialer,
        "m0:2380",
        "ReadFile",
        { clusterId: "c", name: "state" },
        100,
      ),
      10,
    );
  await peers.pass(1000);
  expect(peers.requestsOf("Status")).toHaveLength(6);
  expect(peers.linesWith("error")).toEqual([
    expect.stringMatching(/stay as they are.*salvage.*no other member is running/),
  ]);
  expect(await readAsStranger()).toHaveProperty("data");
  peers.answers.CheckPeer = () => ({ authEnabled: true });
  await peers.pass(1000);
  expect(await readAsStranger()).toBeString();
  await fs.writeFile(LOG, intact);
  expect(await peers.outcomeOf(rebuilt, 2000)).toBe(true);
});

test.each(["is alone", "is stopped"])("P4: a member that %s ends with its damage", async (how) => {
  const { peers, server, garble } = await stopped(how === "is alone" ? voters(0) : voters(0, 1, 2), {
    peerAddressesFromFlags: ["m1:2380"],
  });
  await garble();
  peers.down(1, 2);
  if (how === "is stopped") peers.clock.setTimer(10, () => peers.stopping.abort());
  expect(await peers.outcomeOf(rebuildIfDamaged(server), 100)).toStartWith(LOG);
});

test("a member whose files name no member asks those of its flags", async () => {
  const { peers, server, garble, supply } = await stopped([], { peerAddressesFromFlags: ["m1:2380"] });
  await garble();
  supply();
  peers.set(1, { clusterId: "" });
  expect(await peers.outcomeOf(rebuildIfDamaged(server), 100)).toBe(true);
});

test("a missing directory is still missing after a rebuild that has failed", async () => {
  const { server, fs } = await stopped(voters(0));
  const { directory } = server.filePaths;
  for (const name of (await fs.listDirectory(directory)) ?? []) await fs.removeFile(`${directory}/${name}`);
  await fs.removeDirectory(directory);
  await expect(rebuildIfDamaged(server)).rejects.toThrow("is missing");
  expect(await fs.listDirectory(directory)).toBeNull();
});

test.each<[string, Partial<ServerStatus>, RegExp | null]>([
  ["votes", {}, null],
  ["abstains", { abstains: true }, /with 2 voters/],
  ["is another server", { id: 5 }, /with 2 voters/],
  ["knows a third voter", { members: voters(0, 1, 3) }, /a majority/],
  [
    "is a learner",
    { members: [...voters(0), { id: 1, address: "m1:2380", voter: false }] },
    /the only voter.*Put an intact copy.*--force-new-cluster/,
  ],
])(
  "P17: one of two members has lost the end of its log, and the other one %s",
  async (_, status, obstacle) => {
    const { peers, server, loseEnd } = await stopped(voters(0, 1));
    peers.set(1, { members: voters(0, 1), ...status });
    await loseEnd();
    expect([await peers.outcomeOf(rebuildIfDamaged(server), 100), peers.linesWith("error")]).toEqual(
      obstacle === null ? [true, []] : ["pending", [expect.stringMatching(obstacle)]],
    );
  },
);

test.each([
  ["ENOSPC", true],
  ["EIO", expect.stringContaining("EIO")],
])("a member that meets %s in a rebuild rejoins only for lack of space", async (message, outcome) => {
  const { peers, server, garble, supply } = await stopped();
  await garble();
  supply();
  const fs = peers.disk.mount(({ renameDestination }) =>
    renameDestination === LOG ? { kind: "refuse", message } : null,
  );
  expect(await peers.outcomeOf(rebuildIfDamaged({ ...server, fs }), 100)).toEqual(outcome);
});

test.each([true, false])(
  "I9: a follower that has outgrown its disk gives up its files if the leader's are intact: %p",
  async (isIntact) => {
    const { peers, server, fs, identity, supply, recovered } = await stopped();
    if (isIntact) supply();
    peers.own.leaderId = 1;
    peers.disk.capacityBytes = peers.disk.usedBytes + 100_000;
    peers.setBoth({ snapshotIndex: 9, snapshotBytes: 1e6, firstLogIndex: 5, lastApplied: 9 });
    peers.clock.setTimer(13_000, () => peers.stopping.abort());
    const member = { fs, identity, diskSpace: { isFull: true } } as unknown as MemberFiles;
    const ended = rejoinIfSnapshotCannotFit(
      server.memberComponents,
      member,
      peers.node,
      peers.stop,
      async () => {},
    );
    expect(await peers.outcomeOf(ended, 15_000)).toBe(
      isIntact ? "it has given them up, and rejoins" : undefined,
    );
    expect([await recovered(), await listSetAsideDirectories(fs, server.filePaths)]).toMatchObject([
      isIntact ? REJOINED : { hardState: term(2) },
      [],
    ]);
  },
);

test.each([
  [100_000, "it has given them up"],
  [1, "it could not give them up"],
])(
  "I9: a follower on a full disk deletes a segment of %d bytes to start over: %s",
  async (bytes, outcome) => {
    const { peers, server, fs, identity, supply } = await stopped();
    supply();
    peers.own.leaderId = 1;
    await fs.writeFile(`${server.filePaths.directory}/${segmentFileName(1, "values")}`, Buffer.alloc(bytes));
    peers.disk.capacityBytes = peers.disk.usedBytes;
    peers.setBoth({ snapshotIndex: 9, snapshotBytes: 1e6, firstLogIndex: 5, lastApplied: 9 });
    const member = { fs, identity, diskSpace: { isFull: true } } as unknown as MemberFiles;
    expect(
      await peers.outcomeOf(
        rejoinIfSnapshotCannotFit(server.memberComponents, member, peers.node, peers.stop, async () => {}),
        15_000,
      ),
    ).toStartWith(outcome);
  },
);

test("P14: a waiting member uses a state file that is put back", async () => {
  const { peers, server, fs, garble, supply } = await stopped();
  const state = await read(fs, server.filePaths.stateFile);
  await fs.removeFile(server.filePaths.stateFile);
  await garble();
  supply();
  peers.down(2);
  const rebuilt = rebuildIfDamaged(server);
  expect(await peers.outcomeOf(rebuilt, 100)).toBe("pending");
  await fs.writeFile(server.filePaths.stateFile, state);
  expect(await peers.outcomeOf(rebuilt, 300)).toBe(true);
});

test("a member that waits for a rebuild keeps no listener from its earlier attempts", async () => {
  const { peers, server, garble } = await stopped();
  await garble();
  peers.setBoth({ clusterId: "other" });
  const rebuilt = rebuildIfDamaged(server);
  await peers.pass(1000);
  const listeners = getEventListeners(peers.stop, "abort").length;
  await peers.pass(20_000);
  expect(getEventListeners(peers.stop, "abort")).toHaveLength(listeners);
  peers.stopping.abort();
  expect(await peers.outcomeOf(rebuilt, 100)).not.toBe("pending");
});

/** Lets the others report their terms and the ends of their logs, and nothing else. */
async function answerTermPoll(peers: ScriptedPeers): Promise<void> {
  const { fs } = peers.server;
  for (const serverId of [1, 2])
    await createServerStorage(fs, "/others", { clusterId: "c", serverId, members: voters(0, 1, 2) });
  peers.setBoth({ lastLogIndex: 5, lastLogTerm: 2 });
  peers.answers.ReadFile = async ({ name, offset }, host) => ({
    data: await localFileChunkReader(fs, serverPaths("/others", host))(name, offset),
  });
}

test("P21: a member that has lost its state file and the end of its log repairs both without a leader", async () => {
  const { peers, server, fs, loseEnd, recovered } = await stopped();
  await answerTermPoll(peers);
  peers.set(1, { role: "follower" });
  await fs.removeFile(server.filePaths.stateFile);
  await loseEnd();
  expect(await peers.outcomeOf(rebuildIfDamaged(server), 5000)).toBe(true);
  expect(await recovered()).toMatchObject({
    hardState: { abstainsUntil: { index: 5, term: 2 } },
    log: { entries: puts(1, 3, 2) },
  });
});

test("P18: a copy of retired files is replaced, although all voters tell where their logs end", async () => {
  const { peers, server, fs, recovered } = await stopped();
  await answerTermPoll(peers);
  fs.metadataOf = () => ({ id: "copy", createdAtMs: 1, modifiedAtMs: 1, statusChangedAtMs: 1 });
  expect(await findUsableStateIfFilesWereCopied(server)).not.toBeNull();
  expect(await peers.outcomeOf(replaceFilesOfEarlierIncarnation(server), 1000)).toBeUndefined();
  expect(await recovered()).toMatchObject(REJOINED);
});

async function startFromCopy(server: FileRepairContext): Promise<boolean> {
  server.fs.metadataOf = () => ({ id: "copy", createdAtMs: 1, modifiedAtMs: 1, statusChangedAtMs: 1 });
  const listeningPorts = new ListeningPorts(server.system);
  return (await recoverIfFilesWereCopied({ ...server, listeningPorts })).isRecovered;
}

longTest.each([
  ["is reading its copy", MEMBER_READING_COPY_ERROR_REASON, 300_000, 2],
  ["waits for something else", MEMBER_STARTING_ERROR_REASON, 5000, 0],
])("P21: a copy waits only a limited time for a voter that %s", async (_, reason, limitMs, loggedVoters) => {
  const { peers, server } = await stopped();
  peers.answers.Status = () => Promise.reject(new GrpcError(STATUS.unavailable, "not yet", [], reason));
  const started = startFromCopy(server);
  expect(await peers.outcomeOf(started, limitMs - 100)).toBe("pending");
  expect(peers.linesWith("waiting for a voter that is still reading")).toHaveLength(loggedVoters);
  expect(await peers.outcomeOf(started, 500)).toBe(true);
  expect(peers.linesWith("have not reported where their logs end")).toHaveLength(1);
});

test("P21: the other voters keep waiting for a member that has accepted its copy, and now opens it", async () => {
  const { peers, server } = await stopped();
  await answerTermPoll(peers);
  expect(await peers.outcomeOf(startFromCopy(server), 100)).toBe(true);
  const readers = findMembersReadingCopies(server, ["m0:2380", "m1:2380"]);
  expect(await peers.outcomeOf(readers, 100)).toEqual(["m0:2380"]);
});

test.each([true, false])(
  "P20: a copy warns of its log only if that lacks synced entries: %p",
  async (isShort) => {
    const { peers, server, fs, intact } = await stopped(voters(0));
    if (isShort) await fs.writeFile(LOG, Buffer.from(intact).fill(0, recordStart(intact, 4)));
    expect(await peers.outcomeOf(startFromCopy(server), 100)).toBe(true);
    expect(peers.linesWith("the log of this copy lacks entries")).toHaveLength(isShort ? 1 : 0);
  },
);
