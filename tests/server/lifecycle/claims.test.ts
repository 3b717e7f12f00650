import { expect, mock, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import type { Identity } from "../../../src/engine/storage/identity.ts";
import { CLAIMED_MARK } from "../../../src/engine/storage/server-files.ts";
import { openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { callOnce } from "../../../src/net/probe.ts";
import { startOrRejoin, type KnownMember } from "../../../src/server/lifecycle/steps/auto-rejoin.ts";
import { bootstrap, EMPTY_ORIGIN } from "../../../src/server/lifecycle/steps/bootstrap.ts";
import { ClaimedError, claimHandler, ClaimListener } from "../../../src/server/lifecycle/facts/callers.ts";
import { ScriptedPeers, voters } from "./steps/scripted-peers.ts";
import type { CallContext } from "../../../src/api/rpc-server.ts";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";
import { openArchiveSource } from "../../../src/backup/restore-source.ts";
import * as restoring from "../../../src/server/lifecycle/steps/restoring.ts";
import { countedReading } from "../../backup/archive/counted-reading.ts";
import { memoryArchive, tenPuts } from "../../backup/archive/sample-archive.ts";

const CLAIM = { clusterId: "c", id: 0, members: voters(0, 1, 2) };

const MISDIRECTED = {
  ...CLAIM,
  members: CLAIM.members.with(0, { id: 0, address: "other.test:2380", voter: true }),
};

function bootstrapping(autoRejoins: boolean, origin = EMPTY_ORIGIN) {
  const peers = new ScriptedPeers({ autoRejoins });
  const created = bootstrap(peers.server, { members: voters(0), sharedFlags: "flags", origin }, peers.stop);
  const call = async (method: "Claim" | "RequestVote", request: object) => {
    await peers.pass(10);
    return peers.outcomeOf(
      callOnce(peers.server.authenticator.asServer, "m0:2380", method, request, 1000),
      10,
    );
  };
  return { peers, created, call };
}

test("N2: a new single member at a reused IP address ignores the calls for its former owner", async () => {
  const { peers, created, call } = bootstrapping(true);
  await call("RequestVote", { clusterId: "c" });
  await call("Claim", MISDIRECTED);
  expect(await peers.outcomeOf(created, 3200)).toBeUndefined();
});

test("P19: a new single member yields to a claim for its own name", async () => {
  const peers = new ScriptedPeers({ autoRejoins: true });
  const created = bootstrap(
    peers.server,
    { members: MISDIRECTED.members.slice(0, 1), sharedFlags: "flags" },
    peers.stop,
  );
  await peers.pass(10);
  void callOnce(peers.server.authenticator.asServer, "m0:2380", "Claim", MISDIRECTED, 1000);
  expect(await peers.outcomeOf(created, 3200)).toContain("lists server 0 at this address");
});

test.each([true, false])(
  "P19: a single member with --auto-rejoin (%p) listens for three seconds, and yields to later claims",
  async (autoRejoins) => {
    const { peers, created, call } = bootstrapping(autoRejoins);
    await call("RequestVote", {});
    expect(await peers.outcomeOf(created, 2900)).toBe(autoRejoins ? "pending" : undefined);
    expect(await peers.outcomeOf(created, 300)).toBeUndefined();
    const { identity } = (await openServerStorage(peers.server.fs, "/state", 0)).recovered;
    expect([identity.yieldsToClaims ?? false, peers.linesWith("warn")]).toEqual([autoRejoins, []]);
  },
);

test("P19: a valid claim ends the bootstrap", async () => {
  const { peers, created, call } = bootstrapping(true);
  for (const members of [voters(0), voters(1, 2)])
    expect(await call("Claim", { ...CLAIM, members })).toContain("a claim lists");
  await call("Claim", { ...CLAIM, members: voters(0, 1) });
  expect(await peers.outcomeOf(created, 100)).toBe(
    "cluster c is running, and lists server 0 at this address",
  );
});

test("P19: a cluster that keeps calling without a claim ends the bootstrap after twelve seconds", async () => {
  const { peers, created, call } = bootstrapping(true);
  await call("RequestVote", { clusterId: "c" });
  expect(await peers.outcomeOf(created, 11_900)).toBe("pending");
  await call("RequestVote", { clusterId: "c" });
  expect(await peers.outcomeOf(created, 300)).toBe("pending");
  await call("RequestVote", { clusterId: "c" });
  expect(await peers.outcomeOf(created, 300)).toContain("cluster c is running, and calls this server");
});

test("N2: a new single member starts twelve seconds after the last call of a cluster that sent no claim", async () => {
  const { peers, created, call } = bootstrapping(true);
  await peers.pass(2000);
  await call("RequestVote", { clusterId: "c" });
  expect(await peers.outcomeOf(created, 11_900)).toBe("pending");
  expect(await peers.outcomeOf(created, 300)).toBeUndefined();
  const { identity } = (await openServerStorage(peers.server.fs, "/state", 0)).recovered;
  expect(identity.yieldsToClaims).toBe(true);
  expect(peers.linesWith("warn")).toEqual([expect.stringContaining("another cluster has called")]);
});

test("P19: a single member restores no backup after a call, because it would not yield to a later claim", async () => {
  const { store } = memoryArchive();
  await tenPuts(store);
  const source = { open: async () => store, clusterId: null, point: null };
  const backup = await openArchiveSource(source, 0, countedReading(store));
  using _ = spyOn(restoring, "openBackup").mockResolvedValue(backup);
  const { peers, created, call } = bootstrapping(true, { ...EMPTY_ORIGIN, backupPath: "archive" });
  await call("RequestVote", { clusterId: "c" });
  expect(await peers.outcomeOf(created, 13_000)).toContain("cluster c is running, and calls this server");
});

test("P19: a claimed server waits for the members of the claim, and never bootstraps again", async () => {
  const peers = new ScriptedPeers();
  const { system, authenticator } = peers.server;
  const start = mock(async (known: KnownMember | null) => known ?? Promise.reject(new ClaimedError(CLAIM)));
  peers.down(1, 2);
  const search = {
    system,
    own: ["alias:1"],
    contacts: [],
    dialer: authenticator.dialer,
    stop: peers.stop,
    hasData: async () => false,
  };
  const started = startOrRejoin(search, start);
  expect([await peers.outcomeOf(started, 3000), peers.linesWith("but no member responds").length]).toEqual([
    "pending",
    2,
  ]);
  peers.set(1, { lastApplied: 1, members: voters(1, 2) });
  peers.set(2, { lastApplied: 2 });
  start.mockImplementationOnce(() => Promise.reject(new RaftKvError("failedPrecondition", "not yet")));
  expect(await peers.outcomeOf(started, 4000)).toEqual({
    id: 0,
    creation: { kind: "rejoin", clusterId: "c", members: CLAIM.members },
  });
  expect([
    start.mock.calls.length,
    peers.linesWith("will rejoin").length,
    peers.linesWith("not yet").length,
  ]).toEqual([3, 2, 1]);
});

test.each<[string, Partial<Identity>, boolean, number[], number, boolean]>([
  ["has bootstrapped alone", {}, true, [0], 1, true],
  ["has no --auto-rejoin", {}, false, [0], 1, false],
  ["has further members", {}, true, [0, 1], 1, false],
  ["was restored", { yieldsToClaims: undefined as never }, true, [0], 1, false],
  ["was forced from that cluster", { formerClusters: ["c"] }, true, [0], 0, false],
  ["is of that cluster", { clusterId: "c" }, true, [0], 0, false],
])("P19: a claim at a running member that %s", async (_, fields, autoRejoins, ids, lines, ends) => {
  const peers = new ScriptedPeers();
  const { fs, files } = peers.server;
  const identity: Identity = { clusterId: "own", serverId: 0, members: [], yieldsToClaims: true, ...fields };
  const endings: unknown[] = [];
  const end = ({ message }: RaftKvError): void =>
    void endings.push([fs.exists(`${files.directory}/${CLAIMED_MARK}`), message]);
  peers.own.configuration = voters(...ids);
  await fs.makeDirectory(files.directory);
  const handle = claimHandler({
    ...peers.running,
    fs,
    files,
    identity,
    node: peers.node,
    log: peers.log,
    incidents: { claimed: () => {} },
    autoRejoins,
    end,
  });
  await handle(CLAIM, "m1");
  const logged = peers.lines.length;
  await handle(MISDIRECTED, "m1");
  expect([logged, endings]).toEqual([
    lines,
    ends ? [[true, expect.stringContaining("remove --auto-rejoin")]] : [],
  ]);
  await handle({ ...CLAIM, clusterId: identity.clusterId, members: [] }, "m1");
  expect(peers.linesWith("a duplicate of this member")).toHaveLength(1);
});

test.each([[[]], [[1]], [[0, 2]]])(
  "P19: a claim of member 1 that lists the members %j is refused",
  async (ids) => {
    const listener = new ClaimListener(new VirtualClock(), () => false);
    const claim = (members: readonly number[]) =>
      listener
        .handlers()
        .Claim({ clusterId: "c", id: 1, members: initialConfiguration(members) }, {} as CallContext);
    await expect(claim(ids)).rejects.toThrow("a claim lists the claimed member and its sender");
    expect(() => listener.refuseClaimed()).not.toThrow();
    await claim([0, 1]);
    expect(() => listener.refuseClaimed()).toThrow(ClaimedError);
  },
);
