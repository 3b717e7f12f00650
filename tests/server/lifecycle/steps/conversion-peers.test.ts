/** One member of etcd is converted among scripted ones. Its files are real, and its clock is virtual. */
import * as files from "node:fs/promises";
import * as clocks from "../../../../src/base/clock.ts";
import * as secrets from "../../../../src/server/shared-secret.ts";
import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { defaultConfig } from "../../../../src/base/config/config.ts";
import { describeError } from "../../../../src/base/errors.ts";
import { MemberAddressBook } from "../../../../src/net/member-addresses.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../../src/engine/kv/cluster-version.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import {
  convertedCluster,
  convertedMembers,
  LOG_POSITION_AFTER_CONVERSION,
} from "../../../../src/etcd-files/converted-cluster.ts";
import { openEtcdDirectory, type EtcdDirectory } from "../../../../src/etcd-files/data-directory.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { askStatus, callMemberOnce } from "../../../../src/net/probe.ts";
import {
  convertEtcdDirectory,
  requireMembersOnOneMachine,
} from "../../../../src/server/lifecycle/steps/conversion.ts";
import { encodeAuthState } from "../../../../src/server/lifecycle/steps/first-users.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { archiveOf } from "../../../etcd-files/recorded.ts";
import { capturedLog } from "./captured-log.ts";
import { enabledUsers, ScriptedPeers, voters } from "./scripted-peers.ts";
import type { Member } from "../../../../src/engine/raft/entry.ts";
import { loadSavedUsers } from "../../../../src/engine/storage/users-file.ts";
import { systemClock } from "../../../../src/net/system-clock.ts";
import { longTest } from "../../../long-test.ts";

const fs = new OsFileSystem();

afterEach(() => mock.restore());

/** The other voters wait with the same data. They are the servers 1 and 2 of `peers`, in the order of their ids. */
async function converting(name: "a" | "b", own: Partial<Member> = {}) {
  const peers = new ScriptedPeers();
  const directory = await temporaryDirectory();
  await (await archiveOf("3.5.21")).extract(directory.path, { glob: `${name}/**` });
  const stateDirectory = `${directory.path}/${name}`;
  const etcd = await openEtcdDirectory(fs, stateDirectory);
  const conversion = { etcdDirectory: etcd, ...convertedMembers(etcd, false) };
  const id = conversion.serverId;
  Object.assign(conversion.members[id] ?? {}, own);
  const { sourceDescription, identity } = convertedCluster(
    etcd,
    conversion,
    await etcd.readState(() => {}),
    () => {},
  );
  const via = [id, 1 - id, 2].map((each, host) => ({ id: each, address: `m${host}:2380` }));
  const server = {
    ...peers.server,
    fs,
    id,
    stateDirectory,
    clusterSecretPath: `${directory.path}/secret`,
    addresses: new MemberAddressBook(defaultConfig(), via),
  };
  peers.setBoth({ clusterId: "", peers: sourceDescription, supportedVersion: MAX_SUPPORTED_CLUSTER_VERSION });
  peers.set(1, { id: 1 - id });
  peers.answers.CheckPeer = () => ({ users: encodeAuthState(enabledUsers("first")) });
  const { pause } = clocks;
  spyOn(systemClock, "nowMs").mockImplementation(() => peers.clock.nowMs());
  spyOn(clocks, "pause").mockImplementation((_, ms) => pause(peers.clock, ms));
  let outcome: Promise<string> | null = null;
  /** Resolves to "converted", the error, or "pending" as soon as the others were asked so many times. */
  async function run(polls: number = 40): Promise<string> {
    outcome ??= convertEtcdDirectory(server, conversion, peers.stop).then(() => "converted", describeError);
    while (Bun.peek.status(outcome) === "pending" && peers.requestsOf("Status").length < polls)
      await peers.pass(10);
    return peers.outcomeOf(outcome);
  }
  async function recovered() {
    const opened = await openServerStorage(fs, stateDirectory, id);
    await opened.storage.close();
    return opened.recovered;
  }
  return {
    ...directory,
    peers,
    server,
    etcdDirectory: etcd,
    clusterId: identity.clusterId,
    run,
    recovered,
    lines: capturedLog().lines,
  };
}

longTest("a member takes the secret and the users of the first voter, and keeps etcd's ids", async () => {
  await using member = await converting("b");
  const fetchSecret = spyOn(secrets, "fetchSecret");
  member.peers.set(2, { supportedVersion: MAX_SUPPORTED_CLUSTER_VERSION });
  expect(await member.run()).toBe("converted");
  const { snapshot, identity } = await member.recovered();
  expect([snapshot?.state.auth.users.has("first"), "longIds" in identity]).toEqual([true, true]);
  expect([fetchSecret.mock.calls.map((call) => call[1]), fs.exists(member.server.clusterSecretPath)]).toEqual(
    [["m1:2380"], false],
  );
  expect(member.lines.filter((line) => !/waiting until|the data of etcd/.test(line))).toEqual([
    expect.stringContaining("converting"),
    expect.stringContaining("converted"),
  ]);
});

longTest("what a conversion drops is logged", async () => {
  await using member = await converting("b");
  Object.defineProperties(member.etcdDirectory, {
    areWritesFenced: { value: true },
    hasV2Keys: { value: true },
  });
  await member.run();
  expect(member.lines.join()).toMatch(/dropped the fence.*API v2 were not converted/);
});

longTest.each(["have converted", "have committed"])(
  "the first voter offers its users only to members, until the others %s",
  async (what) => {
    await using member = await converting("a");
    const { peers, clusterId, server } = member;
    peers.set(1, { clusterId, commitIndex: LOG_POSITION_AFTER_CONVERSION.index });
    expect([await member.run(10), fs.exists(server.clusterSecretPath)]).toEqual(["pending", true]);
    const asked = [server.authenticator.dialer, server.authenticator.privilegedDialer].map((dialer) =>
      callMemberOnce(dialer, "m0:2380", "CheckPeer", {}, 100),
    );
    expect(await peers.outcomeOf(Promise.all(asked), 10)).toMatchObject([
      { users: "" },
      { users: expect.stringContaining("root") },
    ]);
    peers.set(
      2,
      what === "have converted" ? { clusterId } : { commitIndex: LOG_POSITION_AFTER_CONVERSION.index + 1 },
    );
    expect(await member.run()).toBe("converted");
  },
);

test.each([
  ["a", 1],
  ["b", 0],
] as const)(
  "P9: member %s rejoins a cluster that runs without it, and has committed %d entries",
  async (name, entries) => {
    await using member = await converting(name);
    member.peers.setBoth({
      clusterId: member.clusterId,
      commitIndex: LOG_POSITION_AFTER_CONVERSION.index + entries,
    });
    expect(await member.run()).toBe("converted");
    expect(await member.recovered()).toMatchObject({ identity: { incarnation: 20 }, snapshot: null });
  },
);

test.each<[string, (peers: ScriptedPeers, etcd: EtcdDirectory) => unknown]>([
  ["did not begin with this member's data", (peers) => peers.set(2, { clusterId: "other" })],
  ["does not recognise this server", (peers) => delete peers.answers.CheckPeer],
  [
    "etcd has written",
    (_, etcd) => (etcd.requireUnchanged = () => Promise.reject(new Error("etcd has written"))),
  ],
])("etcd's files stay in use after the refusal %p", async (why, prepare) => {
  await using member = await converting("b");
  prepare(member.peers, member.etcdDirectory);
  expect([await member.run(), await files.readdir(member.server.stateDirectory)]).toEqual([
    expect.stringContaining(why),
    ["member"],
  ]);
});

test.each([
  { id: 0 },
  { clusterId: "other", members: voters(7) },
  { clusterId: "", peers: "", waitingAt: "m2:2380" },
])("a conversion waits out a name that leads to %j", async (stale) => {
  await using member = await converting("b");
  const usual = { ...member.peers.statuses[2] };
  member.peers.set(2, stale);
  expect([await member.run(), await files.readdir(member.server.stateDirectory)]).toEqual([
    "pending",
    expect.arrayContaining(["member"]),
  ]);
  member.peers.statuses[2] = usual;
  expect(await member.run(80)).toBe("converted");
});

test("with authentication, only members on several machines need certificates", () => {
  expect(() => requireMembersOnOneMachine({ path: "d" }, voters(0))).not.toThrow();
  expect(() => requireMembersOnOneMachine({ path: "d" }, voters(0, 1))).toThrow("need certificates");
});

test("a member with users and a peer on another machine is not converted without certificates", async () => {
  await using member = await converting("b", { address: "m0:2380" });
  expect(await member.run()).toContain("need certificates");
});

test("a learner that is late begins empty, with the users of the cluster", async () => {
  await using member = await converting("b", { voter: false });
  member.peers.setBoth({ clusterId: member.clusterId });
  expect([await member.run(), member.peers.requestsOf("Reincarnate")]).toEqual(["converted", []]);
  const { identity, snapshot } = await member.recovered();
  expect([snapshot, (await loadSavedUsers(fs, member.server.stateDirectory, identity)).isEnabled]).toEqual([
    null,
    true,
  ]);
});

test("a member names the missing voters after a second, and then every five", async () => {
  await using member = await converting("b");
  member.peers.down(2);
  await member.run(1);
  for (const [ms, lines] of [
    [900, 0],
    [200, 1],
    [5000, 2],
  ] as const) {
    await member.peers.pass(ms);
    expect(member.lines.filter((line) => line.includes("waiting until all voters"))).toHaveLength(lines);
  }
  member.peers.stopping.abort();
  expect(await member.run()).toContain("stopped before");
});

test("a database that etcd has locked is not converted", async () => {
  await using member = await converting("b");
  spyOn(files, "stat").mockResolvedValue({ dev: 0x801n, ino: 77n } as never);
  spyOn(files, "readFile").mockResolvedValue("1: FLOCK ADVISORY WRITE 9 08:01:77 0 EOF" as never);
  expect(await member.run()).toContain("etcd is running");
});

test("a member that still reads etcd's files says so to its peers", async () => {
  await using member = await converting("b");
  const { server, etcdDirectory: etcd } = member;
  let answer: unknown;
  etcd.requireUnchanged = async () => {
    answer ??= await askStatus(server.authenticator.dialer, "m0:2380", 1000);
  };
  expect(await member.run()).toBe("converted");
  expect(answer).toMatchObject({
    cause: { status: STATUS.unavailable },
    message: expect.stringContaining("is reading etcd's files"),
  });
});
