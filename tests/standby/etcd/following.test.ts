import { expect } from "bun:test";
import { rm } from "node:fs/promises";
import { RPCS } from "../../../src/client/core/rpcs.ts";
import { raftkv } from "../../cli/raftkv-process.ts";
import { realEtcd, type EtcdVersion } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needsProgram } from "../../needs.ts";
import { addUser, clientOf, ETCD_FLAGS, FollowedEtcd, inSoak, poll, put, versions } from "./followed-etcd.ts";

const { longTest } = needsProgram("go");
/** Each task of the agent has had its turn. */
const ROUND_MS = 2500;

async function expectQuietLog(pair: FollowedEtcd): Promise<void> {
  await clientOf(pair.source).call(RPCS.grant, { ID: 7, TTL: 3600 });
  const before = await pair.logIndex();
  let agent = await pair.startAgent("--compare-every=1s");
  for (const signal of ["SIGKILL", "SIGTERM"] as const) {
    await agent.stop(signal);
    await put(pair.source, signal, 7);
    agent = pair.follow("run", "--compare-every=1s");
    await pair.untilKey(signal);
  }
  await Bun.sleep(ROUND_MS);
  expect(await pair.logIndex()).toBe(before + 2);
}

longTest.each(versions("3.7"))(
  "Y6: following etcd %s without users adds nothing to its log, and a new user arrives",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    await pair.start();
    await expectQuietLog(pair);
    const before = await pair.logIndex();
    await addUser(pair.source, "bob");
    await pair.untilUser("bob");
    expect(await pair.logIndex()).toBe(before + 1);
  },
);

longTest.each(versions())(
  "Y6: without /metrics, the log of etcd %s stays quiet too, and users arrive once they are enabled",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    await pair.start();
    using _ = pair.balance("only gRPC");
    await expectQuietLog(pair);
    await pair.enableUsers();
    await pair.untilUser("alice");
  },
);

longTest.each(versions("3.4"))(
  "the metrics of etcd %s are read with mutual TLS, and never through a proxy",
  async (version) => {
    let diverted = 0;
    using proxy = Bun.listen({
      hostname: "127.0.0.1",
      port: 0,
      socket: { open: () => void diverted++, data: (socket) => void socket.end() },
    });
    await using pair = await FollowedEtcd.create(version, true);
    const proxies = ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"];
    pair.variables = [
      ...proxies.map((name) => `${name}=http://127.0.0.1:${proxy.port}`),
      "NO_PROXY=",
      "no_proxy=",
    ];
    await pair.start();
    await pair.startAgent();
    expect(diverted).toBe(0);
    // Only the metrics show a user while authentication is disabled.
    await addUser(pair.source, "bob");
    await pair.untilUser("bob");
    await pair.enableUsers();
    await pair.seal();
    await pair.source.kill([0]);
    expect(await pair.confirmStop().ended).toMatchObject({ code: 0 });
    await expect(pair.standby.call(0, "kv/put", { key: btoa("own") })).rejects.toThrow("user name is empty");
    await put(pair.standby, "own");
  },
);

const UPGRADES: readonly (readonly [EtcdVersion, EtcdVersion])[] = [
  ["3.4", "3.5"],
  ["3.5", "3.6"],
  ["3.6", "3.7"],
];

longTest.each(
  inSoak(
    UPGRADES.flatMap(([from, to]) =>
      (["all", "only gRPC"] as const).map((passes) => [from, to, passes] as const),
    ),
  ),
)(
  "Y6: a standby follows a rolling upgrade from etcd %s to %s, behind balancers that pass %s",
  async (from, to, passes) => {
    const [peers, program] = [[0, 1, 2], await realEtcd(to)];
    await using pair = await FollowedEtcd.create(from);
    const { source } = pair;
    await pair.start(peers);
    await pair.enableUsers();
    using _ = pair.balance(passes);
    await pair.startAgent("--compare-every=5s");
    // The agent loses member 0, and then member 1. So it calls a new member while member 2 is old.
    for (const n of peers) {
      await source.stop([n]);
      await source.start(n, { peers, program, flags: ETCD_FLAGS });
      await poll("a write", () => put(source, `key-${n}`));
      await addUser(source, `user-${n}`);
      await Promise.all([pair.untilKey(`key-${n}`), pair.untilUser(`user-${n}`)]);
      const read = await raftkv([
        "get",
        "first",
        "--address",
        source.clientAddress(0),
        "--user",
        "root:root",
      ]);
      expect(read).toMatchObject({ exitCode: 0 });
      await Bun.sleep(ROUND_MS);
      expect(peers.filter((each) => source.isRunning(each))).toEqual(peers);
    }
    for (const n of peers) expect(await Bun.file(source.logPath(n)).text()).not.toContain("panic:");
    const { output } = await pair.follow("status", "--json").ended;
    expect(JSON.parse(output)).toMatchObject({ phase: "following", loads: 1 });
    await pair.seal();
    await source.kill(peers);
    expect(await pair.confirmStop().ended).toMatchObject({ code: 0 });
  },
);

longTest.each(versions("3.7"))(
  "commands that only read add nothing to the log of etcd %s",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    await pair.start();
    const run = (...args: string[]) => raftkv([...args, "--address", pair.source.clientAddress(0)]);
    const before = await pair.logIndex();
    expect(await run("auth", "status")).toMatchObject({ stdout: "authentication is disabled\n" });
    expect(await run("get", "first", "--user", "root")).toMatchObject({ stdout: "first" });
    expect(await run("get", "first", "--at", "2")).toMatchObject({ stdout: "first" });
    expect(await pair.logIndex()).toBe(before);
    await pair.enableUsers();
    expect(await run("auth", "status")).toMatchObject({ stdout: "authentication is enabled\n" });
    expect(await run("get", "first", "--user", "root:root")).toMatchObject({ stdout: "first" });
  },
);

// Unlike RaftKV, etcd comes back from a wipe with the same cluster id.
longTest.each(versions("3.7"))(
  "Y4: a standby with only recent keys keeps them when etcd %s is wiped, filled again and compacted",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    await pair.start();
    const { source } = pair;
    for (let count = 0; count < 5; count++) await put(source, "first");
    await source.call(0, "kv/deleterange", { key: btoa("first") });
    await put(source, "recent");
    await (await pair.startAgent()).stop("SIGKILL");
    await source.kill([0]);
    await rm(source.dataDirectory(0), { recursive: true });
    await source.bootstrap([0], { flags: ETCD_FLAGS });
    // The new key is created after the standby's revision, so the two clusters have no key to compare.
    for (let revision = 3; revision < 30; revision += 2) {
      await put(source, "new");
      await source.call(0, "kv/deleterange", { key: btoa("new") });
      await source.call(0, "kv/compaction", { revision });
    }
    await put(source, "new");
    const agent = pair.follow("run");
    await waitFor("a verdict", () => /keeps its data|loading a new snapshot/.test(agent.output()));
    expect(agent.output()).toContain("lacks or has recreated all of the standby's keys");
    await pair.untilKey("recent");
  },
);
