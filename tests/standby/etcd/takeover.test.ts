import { expect } from "bun:test";
import { typedRpc } from "../../../src/client/commands/typed-rpc.ts";
import { RPCS } from "../../../src/client/core/rpcs.ts";
import { ALL_KEYS_REQUEST } from "../../../src/standby/rpc/calls.ts";
import { UNSAFE_FENCE_WARNING } from "../../../src/standby/takeover/plan.ts";
import { MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS } from "../../../src/standby/takeover/stop-check.ts";
import { raftkvAtTerminal } from "../../cli/terminal-session.ts";
import type { Deployment } from "../../harness/deployment.ts";
import type { EtcdVersion } from "../../harness/programs.ts";
import { needsProgram } from "../../needs.ts";
import { forward } from "../balancer.ts";
import { untilSaid } from "../releases/pair.ts";
import {
  addUser,
  AUTH,
  clientOf,
  ETCD_FLAGS,
  FollowedEtcd,
  inSoak,
  linkTo,
  poll,
  put,
  versions,
} from "./followed-etcd.ts";

const { longTest } = needsProgram("go");

const ending = (code: number, text: string) => ({ code, output: expect.stringContaining(text) });
const checksNoRights = (version: EtcdVersion) => version < "3.6";
const promoteAlice = (source: Deployment) =>
  clientOf(source, "alice").call(typedRpc(AUTH, "UserGrantRole"), { user: "alice", role: "root" });
const rolesOfAlice = async (cluster: Deployment) =>
  (await clientOf(cluster).call(typedRpc(AUTH, "UserGet"), { name: "alice" })).roles;

longTest.each(versions("3.4"))(
  "Y5: a standby takes over from etcd %s with its keys, leases and users, and nobody has become root",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    const { source, standby } = pair;
    await pair.start([0, 1, 2]);
    await pair.enableUsers();
    const agent = await pair.startAgent();
    await clientOf(source).call(RPCS.grant, { ID: 7, TTL: 3600 });
    await put(source, "leased", 7);
    await addUser(source, "bob");
    const takeover = await pair.seal();
    expect(takeover.output().includes(UNSAFE_FENCE_WARNING)).toBe(checksNoRights(version));
    if (checksNoRights(version)) {
      await promoteAlice(source);
      await untilSaid(takeover, "Not copied: users or roles have changed");
    } else {
      await expect(promoteAlice(source)).rejects.toThrow("permission denied");
    }
    const { kvs } = await clientOf(source).call(RPCS.range, ALL_KEYS_REQUEST);
    await source.kill([0, 1, 2]);
    expect(await pair.confirmStop().ended).toEqual(ending(0, "has taken over"));
    expect(await agent.ended).toMatchObject({ code: 0 });

    expect((await clientOf(standby).call(RPCS.range, ALL_KEYS_REQUEST)).kvs).toEqual(kvs);
    const lease = await clientOf(standby).call(typedRpc("etcdserverpb.Lease", "LeaseTimeToLive"), { ID: 7 });
    expect(lease.grantedTTL).toBe(3600n);
    expect(await rolesOfAlice(standby)).toEqual([]);
    await clientOf(standby).call(RPCS.authenticate, { name: "bob", password: "bob" });
    await put(standby, "own");
  },
);

longTest.each(
  inSoak<[EtcdVersion, "all" | "only gRPC"]>(
    [
      ["3.4", "all"],
      ["3.4", "only gRPC"],
      ["3.5", "all"],
      ["3.5", "only gRPC"],
    ],
    [["3.4", "only gRPC"]],
  ),
)(
  "Y5: --abort tells whether users have changed behind the fence of etcd %s, if %s calls pass",
  async (version, passes) => {
    await using pair = await FollowedEtcd.create(version);
    const { source, standby } = pair;
    await pair.start();
    await pair.enableUsers();
    using _ = pair.balance(passes);
    await pair.startAgent();
    await pair.seal();
    expect(await pair.follow("takeover", "--abort").ended).toEqual(ending(0, "None has changed"));
    await expect(promoteAlice(source)).rejects.toThrow("permission denied");

    await (await pair.seal()).stop("SIGKILL");
    await promoteAlice(source);
    expect(await pair.follow("takeover", "--abort").ended).toEqual(ending(0, "check its users"));
    await put(source, "later");
    await pair.untilKey("later");
    expect(await pair.follow("takeover", "--yes").ended).toEqual(ending(1, "--reload"));
    expect(await rolesOfAlice(standby)).toEqual([]);
    expect(await pair.follow("run", "--reload").ended).toMatchObject({ code: 0 });
    expect(await rolesOfAlice(standby)).toEqual(["root"]);
  },
);

longTest.each(versions("3.4"))(
  "Y5: the fence of etcd %s is lifted although its balancer has dropped it",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    const { source } = pair;
    await pair.start();
    await pair.enableUsers();
    {
      using _ = pair.balance("all");
      await pair.startAgent();
      await pair.seal();
      expect((await fetch(`${source.clientUrl(0)}/health`)).status).toBe(503);
    }
    await pair.seal();
    expect(await pair.follow("takeover", "--abort").ended).toEqual(ending(0, "The fence is lifted"));
    await put(source, "second");
    {
      using _ = pair.balance("all");
      const fenced = await pair.follow("fence", "--yes").ended;
      expect(fenced).toEqual(ending(0, `raftkv follow fence ${source.clientAddress(0)} --abort`));
      expect(fenced.output.includes(UNSAFE_FENCE_WARNING)).toBe(checksNoRights(version));
    }
    pair.urls = source.clientAddress(0);
    const lifted = await pair.follow("fence", "--abort").ended;
    expect(lifted.output.includes(UNSAFE_FENCE_WARNING)).toBe(checksNoRights(version));
    await put(source, "third");
  },
);

longTest.each(versions("3.7"))(
  "Y5: the operator confirms the stop of etcd %s at a terminal, and its return is reported",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    const { source, standby } = pair;
    await pair.start();
    await pair.enableUsers();
    await pair.startAgent();
    let stopping: Promise<void> | undefined;
    const session = await raftkvAtTerminal(
      pair.argumentsOf("takeover"),
      ["y\n", "y\n"],
      standby.directory,
      (shown) => {
        if (shown.includes("still accepts connections")) stopping ??= source.stop([0]);
      },
    );
    await stopping;
    expect(session).toEqual({
      exitCode: 0,
      shown: expect.stringMatching(/Open it now.*: y\n.*has taken over/s),
    });
    expect(await pair.follow("takeover").ended).toEqual(ending(0, "has already taken over."));
    expect(await pair.follow("status").ended).toMatchObject({ code: 0 });

    await source.start(0, { flags: ETCD_FLAGS });
    const report = ending(1, `runs again at ${source.clientAddress(0)}`);
    expect(await pair.follow("takeover").ended).toEqual(report);
    expect(await pair.follow("status").ended).toEqual(report);
  },
);

longTest.each(versions())(
  "Y5: a confirmed stop waits while etcd %s serves its last streams after SIGTERM",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    const { source } = pair;
    await pair.start([0, 1, 2]);
    await pair.startAgent();
    using link = linkTo(source);
    const watch = link.stream(RPCS.watch, { create_request: ALL_KEYS_REQUEST });
    await watch.next();
    let isServed = true;
    void Array.fromAsync(watch).catch(() => (isServed = false));
    const takeover = await pair.seal();
    const stopping = source.stop([0, 1, 2]);
    await poll("the client ports are closed", async () =>
      /^Waiting: (?!.*still accepts)/m.test(takeover.output()),
    );
    expect(await pair.confirmStop().ended).toEqual(ending(0, "has taken over"));
    expect(isServed).toBeFalse();
    expect(takeover.output()).not.toContain("has returned");
    await stopping;
  },
);

longTest.each(versions("3.7"))(
  "Y5: a restart of a lone etcd %s is no stop, and the standby's port in its peer URL is no sign of life",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    const { source, standby } = pair;
    // As when both have the default, and etcd runs in a container.
    const flags = [
      `--initial-advertise-peer-urls=${standby.peerUrl(0)}`,
      `--initial-cluster=m0=${standby.peerUrl(0)}`,
    ];
    await pair.start([0], flags);
    await pair.startAgent();
    const takeover = await pair.seal();
    await source.kill([0]);
    await untilSaid(takeover, "m0 is down, but may be restarted");
    await source.start(0, { flags: [...ETCD_FLAGS, ...flags] });
    await untilSaid(takeover, "Member m0 has returned");
    await expect(put(standby, "own")).rejects.toThrow("is a standby");
    const stoppedMs = performance.now();
    await source.kill([0]);
    expect(await takeover.ended).toEqual(ending(0, "has taken over"));
    expect(performance.now() - stoppedMs).toBeGreaterThan(MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS);
  },
);

longTest.each(inSoak<EtcdVersion>(["3.7"]))(
  "Y5: a takeover from etcd %s ends although its last question gets no answer",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    await pair.start();
    await pair.startAgent();
    await (await pair.seal()).stop("SIGKILL");
    await pair.source.kill([0]);
    expect(await raftkvAtTerminal(pair.argumentsOf("takeover"), ["y\n", ""], pair.standby.directory)).toEqual(
      {
        exitCode: 0,
        shown: expect.stringMatching(/Open it now.*has taken over/s),
      },
    );
  },
);

longTest("Y5: a standby with users opens although SOURCE already leads to it", async () => {
  await using pair = await FollowedEtcd.create("3.7");
  await pair.start();
  await pair.enableUsers();
  {
    using _ = pair.balance("all");
    await pair.startAgent();
    await pair.seal();
    await pair.source.kill([0]);
  }
  using _ = forward(new URL(pair.urls).host, pair.standby.clientAddress(0));
  expect(await pair.confirmStop().ended).toEqual(ending(0, "has taken over"));
});
