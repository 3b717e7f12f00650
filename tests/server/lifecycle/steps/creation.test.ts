import { expect, spyOn, test } from "bun:test";
import { formatPeers } from "../../../../src/base/config/peers.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../../src/engine/kv/cluster-version.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { loadSavedUsers } from "../../../../src/engine/storage/users-file.ts";
import { RpcClient } from "../../../../src/net/rpc-client.ts";
import type { ServerStatus } from "../../../../src/net/wire/wire.ts";
import type { BootstrapStep, JoinStep, RejoinStep } from "../../../../src/server/lifecycle/model/intent.ts";
import { bootstrap } from "../../../../src/server/lifecycle/steps/bootstrap.ts";
import { join } from "../../../../src/server/lifecycle/steps/joining.ts";
import { rejoin } from "../../../../src/server/lifecycle/steps/rejoin.ts";
import { encodeAuthState } from "../../../../src/server/lifecycle/steps/first-users.ts";
import { capturedLog } from "./captured-log.ts";
import { enabledUsers, ScriptedPeers, voters } from "./scripted-peers.ts";
import * as restoring from "../../../../src/server/lifecycle/steps/restoring.ts";
import * as secrets from "../../../../src/server/shared-secret.ts";
import { openArchiveSource } from "../../../../src/backup/restore-source.ts";
import { callMemberOnce } from "../../../../src/net/probe.ts";
import { checkDiskIsWritable } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { countedReading } from "../../../backup/archive/counted-reading.ts";
import { memoryArchive, tenPuts } from "../../../backup/archive/sample-archive.ts";
import { BOOTSTRAP, startsWithoutServing } from "../scripted-member.ts";

type Creation = BootstrapStep | JoinStep | RejoinStep;

const start = startsWithoutServing();

const REJOIN: Creation = { kind: "rejoin", id: 0, clusterId: "c", members: voters(0, 1, 2) };
const JOIN: Creation = { kind: "join", id: 0, contacts: ["m1:2380", "m2:2380"] };
const WAITING = {
  clusterId: "",
  peers: formatPeers(BOOTSTRAP.members),
  supportedVersion: MAX_SUPPORTED_CLUSTER_VERSION,
};

function create(peers: ScriptedPeers, creation: Creation, maxMs: number = 100): Promise<string | void> {
  const { server, stop } = peers;
  if (creation.kind === "join") return peers.outcomeOf(join(server, creation.contacts, stop), maxMs);
  if (creation.kind === "rejoin") return peers.outcomeOf(rejoin(server, creation), maxMs);
  return peers.outcomeOf(bootstrap(server, creation, stop), maxMs);
}

test.each<[string, Creation, Partial<ServerStatus>, object]>([
  [
    "rejoins",
    REJOIN,
    {},
    { identity: { incarnation: 20 }, hardState: { currentTerm: 3, abstainsUntil: { index: 20, term: 3 } } },
  ],
  ["joins", JOIN, { unstarted: voters(0) }, { identity: { members: [] } }],
])("P9: a server that %s copies the secret, and then gets the users", async (_, creation, status, state) => {
  using fetchSecret = spyOn(secrets, "fetchSecret");
  const peers = new ScriptedPeers();
  peers.setBoth(status);
  peers.answers.CheckPeer = () => ({
    authEnabled: true,
    refusesCaller: fetchSecret.mock.calls.length === 0,
    users: encodeAuthState(enabledUsers()),
  });
  expect(await create(peers, creation)).toBeUndefined();
  const { recovered } = await openServerStorage(peers.server.fs, "/state", 0);
  expect(recovered).toMatchObject(state);
  expect((await loadSavedUsers(peers.server.fs, "/state", recovered.identity)).isEnabled).toBe(true);
});

const ELSEWHERE = [{ id: 0, address: "m5:2380", voter: true }, ...voters(1, 2)];

test.each<[string, (peers: ScriptedPeers) => unknown]>([
  ["server 2 does not respond at m2:2380; a majority", (peers) => peers.down(2)],
  ["a majority of the voters must be running", (peers) => peers.down(1, 2)],
  ["too old for its cluster", (peers) => peers.set(2, { clusterVersion: MAX_SUPPORTED_CLUSTER_VERSION + 1 })],
  ["it is not a member", (peers) => peers.set(1, { members: voters(1, 2, 3) })],
  ["with 2 voters", (peers) => peers.set(1, { members: voters(0, 1) })],
  ["is a duplicate", (peers) => [peers.setBoth({ members: ELSEWHERE }), peers.set(5, { id: 0 })]],
  ["ENOSPC", (peers) => (peers.disk.capacityBytes = 1000)],
])("P9: a rejoin retires no files if it ends with %p", async (why, prepare) => {
  const peers = new ScriptedPeers();
  prepare(peers);
  expect([await create(peers, REJOIN), peers.requestsOf("Reincarnate")]).toEqual([
    expect.stringContaining(why),
    [],
  ]);
});

test("P9: a rejoin asks the leader of the latest term", async () => {
  const peers = new ScriptedPeers();
  peers.set(2, { role: "leader", term: 4 });
  await create(peers, REJOIN);
  expect(peers.requestsOf("Reincarnate")).toMatchObject([{ host: 2 }]);
});

const failing = (code: RaftKvError["code"]) => () => Promise.reject(new RaftKvError(code, "it has failed"));

test.each<[string, Creation, Partial<ServerStatus>, ScriptedPeers["answers"]]>([
  ["have no leader", REJOIN, { role: "follower" }, {}],
  ["server 3 is a voter, too", REJOIN, { role: "follower", members: voters(0, 1, 2, 3) }, {}],
  ["it has failed", REJOIN, {}, { Reincarnate: failing("unavailable") }],
  ["no server of a cluster responds", JOIN, { members: [] }, {}],
])("a server tries for ten seconds before it ends with %p", async (why, creation, status, answers) => {
  const peers = new ScriptedPeers();
  peers.setBoth(status);
  Object.assign(peers.answers, answers);
  const startMs = peers.clock.nowMs();
  expect(await create(peers, creation, 11_000)).toContain(why);
  expect(peers.clock.nowMs() - startMs).toBeGreaterThan(10_000);
  expect(peers.requestsOf("Status").length).toBeLessThan(420);
});

test.each<[string, Partial<ServerStatus>, ScriptedPeers["answers"]]>([
  ["cannot confirm that it leads", { role: "follower" }, {}],
  ["cannot confirm that it leads", { id: 5 }, {}],
  [
    "is applying its log",
    { commitIndex: 5, unstarted: voters(0) },
    { ReadIndex: () => ({ code: "OK", index: 5 }) },
  ],
  ["does not recognise this server", {}, { ReadIndex: failing("permissionDenied") }],
  ["does not respond", {}, { ReadIndex: failing("unavailable") }],
])("P9: a server does not join a leader that %s", async (why, status, answers) => {
  const peers = new ScriptedPeers();
  peers.set(1, status);
  Object.assign(peers.answers, answers);
  peers.stopping.abort();
  expect(await create(peers, JOIN)).toContain(why);
});

test("a joining server follows the contact with the latest term", async () => {
  const peers = new ScriptedPeers();
  peers.set(2, { role: "leader", leaderId: 2, term: 4, members: voters(1, 2) });
  expect(await create(peers, JOIN)).toBeUndefined();
});

test("a first member names the absent ones in its status, and every five seconds in its log", async () => {
  const peers = new ScriptedPeers();
  const createSecret = spyOn(peers.server.system.secretFileOperations, "create");
  peers.set(1, WAITING);
  peers.down(2);
  expect(await create(peers, BOOTSTRAP, 6000)).toBe("pending");
  const status = new RpcClient("FrontEnd", "m0:2380", peers.server.authenticator.dialer).call(
    "Status",
    {},
    1000,
  );
  expect(await peers.outcomeOf(status, 10)).toMatchObject({
    error: expect.stringMatching(/cluster: server 2 at m2:2380 does not respond.*Start them/),
  });
  expect(peers.linesWith('"servers":[2]')).toHaveLength(2);
  expect(peers.requestsOf("Status").length).toBeLessThan(130);
  peers.set(2, WAITING);
  await peers.pass(100);
  expect(peers.requestsOf("Bootstrap")).toMatchObject([
    { firstVersion: MAX_SUPPORTED_CLUSTER_VERSION },
    { firstVersion: MAX_SUPPORTED_CLUSTER_VERSION },
  ]);
  expect([createSecret.mock.calls.length, peers.lines.slice(2)]).toEqual([
    1,
    [expect.stringContaining("creating the cluster")],
  ]);
});

test.each([
  [9900, 0],
  [10_100, 1],
])(
  "P9: the id is sent for ten seconds to a server that refuses connections for %d ms",
  async (downMs, missed) => {
    const peers = new ScriptedPeers();
    peers.answers.Status = (_, id) => {
      if (id === 2) peers.down(2);
      return { ...WAITING, id, supportedVersion: 5 };
    };
    peers.clock.setTimer(downMs, () => peers.set(2, {}));
    expect(await create(peers, BOOTSTRAP, 10_200)).toBeUndefined();
    expect([peers.requestsOf("Bootstrap").length, peers.linesWith("may have missed").length]).toEqual([
      2 - missed,
      missed,
    ]);
    expect((await openServerStorage(peers.server.fs, "/state", 0)).recovered.identity.firstVersion).toBe(5);
  },
);

test("a failed bootstrap leaves no files of its own, and keeps those that were there", async () => {
  const peers = new ScriptedPeers();
  const { filePaths } = peers.server;
  const fs = peers.disk.mount(({ renameDestination }) =>
    renameDestination === filePaths.stateFile ? { kind: "refuse", message: "EIO" } : null,
  );
  const attempt = () =>
    peers.outcomeOf(
      bootstrap({ ...peers.server, fs }, { ...BOOTSTRAP, members: voters(0) }, peers.stop),
      100,
    );
  expect([await attempt(), await fs.listDirectory("/state")]).toEqual([expect.stringContaining("EIO"), []]);
  await fs.makeDirectory(filePaths.directory);
  await fs.writeFile(`${filePaths.directory}/snapshot-3.jsonl`, Buffer.of(1));
  expect([await attempt(), fs.exists(`${filePaths.directory}/snapshot-3.jsonl`)]).toEqual([
    expect.any(String),
    true,
  ]);
});

test("B4: --restore and --rejoin that are left in a command are logged", async () => {
  const peers = new ScriptedPeers();
  await createServerStorage(peers.server.fs, "/state", {
    clusterId: "forced",
    formerClusters: ["c"],
    serverId: 0,
    members: voters(0),
  });
  for (const backupPath of [null, "backup"])
    await peers.outcomeOf(
      start(peers, {
        howToCreateFiles: { ...BOOTSTRAP, origin: { token: null, backupPath, revisionBump: 0 } },
      }),
    );
  await peers.outcomeOf(start(peers, { howToCreateFiles: REJOIN }));
  expect(peers.lines).toEqual([
    expect.stringContaining("nothing was restored"),
    expect.stringContaining("--rejoin has no effect"),
  ]);
});

test("B2: first members must agree on their token, backup and bump, and then begin with that backup", async () => {
  using logged = capturedLog();
  const { store } = memoryArchive();
  await tenPuts(store);
  const source = { open: async () => store, clusterId: null, restorePoint: null };
  const backup = await openArchiveSource(source, countedReading(store));
  using _ = spyOn(restoring, "openBackup").mockResolvedValue(backup);
  const peers = new ScriptedPeers();
  peers.setBoth({
    ...WAITING,
    peers: `${WAITING.peers}, token t, ${backup.restoredStateId}, --bump-revision=100`,
  });
  expect(
    await create(
      peers,
      { ...BOOTSTRAP, origin: { token: "t", backupPath: "archive", revisionBump: 100 } },
      1000,
    ),
  ).toBeUndefined();
  const { snapshot } = (await openServerStorage(peers.server.fs, "/state", 0)).recovered;
  expect([snapshot?.state.store.revision, logged.lines]).toEqual([
    111,
    [expect.stringContaining("restored a backup")],
  ]);
});

test("P6: the check of a disk writes and syncs a new file, and leaves none", async () => {
  const { server, disk } = new ScriptedPeers();
  const operations: string[] = [];
  const fs = disk.mount(({ name, path }) => {
    if (path === server.filePaths.temporaryStateFile) operations.push(name);
    return null;
  });
  await checkDiskIsWritable({ ...server, fs });
  expect(operations).toEqual(["removeFile", "writeFile", "syncFile", "removeFile"]);
});

test("P9: a waiting member takes one id, and ignores a claim that overtakes it", async () => {
  const peers = new ScriptedPeers();
  const members = [
    { id: 0, address: "m1:2380", voter: true },
    { id: 1, address: "m0:2380", voter: true },
  ];
  const request = { clusterId: "new", peers: formatPeers(members), id: 1, members };
  const call = (method: "Claim" | "Bootstrap") =>
    callMemberOnce(peers.server.authenticator.privilegedDialer, "m0:2380", method, request, 100);
  peers.down(1);
  const created = start(peers, {
    howToCreateFiles: { ...BOOTSTRAP, id: 1, members },
    rejoinsIfListedByCluster: true,
  });
  await peers.pass(10);
  await peers.outcomeOf(call("Claim"), 10);
  expect(await peers.outcomeOf(created, 100)).toBe("pending");
  expect(await peers.outcomeOf(call("Bootstrap"), 10)).toMatchObject({ success: true });
  expect(await peers.outcomeOf(call("Bootstrap"), 10)).toContain("has received an id already");
  expect(await peers.outcomeOf(created, 100)).toMatchObject({ clusterId: "new" });
  expect((await openServerStorage(peers.server.fs, "/state", 1)).recovered.identity).not.toHaveProperty(
    "yieldsToClaims",
  );
});

test("B6: --force-new-cluster is ignored with a warning in an empty directory, and does not skip the checks of other flags", async () => {
  const peers = new ScriptedPeers();
  const force = (creation: Creation) =>
    peers.outcomeOf(start(peers, { howToCreateFiles: creation, forceNewCluster: { revisionBump: 0 } }), 100);
  expect([await force({ ...BOOTSTRAP, members: voters(0) }), peers.linesWith("is ignored").length]).toEqual([
    expect.objectContaining({ members: voters(0) }),
    1,
  ]);
  expect(await force(REJOIN)).toContain("not to c");
});
