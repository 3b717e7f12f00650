import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { serverPaths } from "../../../src/engine/storage/server-files.ts";
import { loadLatestUsers, usersPath } from "../../../src/engine/storage/users-file.ts";
import type { Node } from "../../../src/engine/node/node.ts";
import { createEngine } from "../../../src/server/engine.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { DATA_DIRECTORY } from "../../../src/sim/lifecycle/drive.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { grpcPathForMethod } from "../../../src/sim/world/clients/etcd-call.ts";
import { nestedField, etcdRequest } from "../../../src/sim/world/clients/etcd-messages.ts";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { atSite } from "../recording/simulated-site.ts";

const NEEDS_LOGIN = "etcdserver: user name is empty";

const nodes = new Map<SimMachine, Node>();

/** Runs a story with five members, so that `late` and `witness` are no majority. */
function withKey(story: (site: ClusterSite, late: SimMachine, witness: SimMachine) => Promise<void>) {
  const run = async (site: ClusterSite) => {
    const [witness] = site.machines;
    for (const machine of site.machines) {
      machine.flags.initialCluster = site.machines.map(({ address }) => address);
      machine.serverDependencyOverrides = {
        createEngine(parts) {
          const engine = createEngine(parts);
          nodes.set(machine, engine.node);
          return engine;
        },
      };
      machine.start();
    }
    await site.learnClusterIdFrom(witness);
    await site.callEtcdApi(witness, etcdRequest("KV/Put", [1, "key"], [2, "value"]));
    await site.sleep(2000);
    await story(site, requireDefined(site.machines[4], "the fifth member"), witness);
  };
  return atSite(1, run, settingsFromSeed(1), 5);
}

/** Enables authentication without asking the members, as a standby does, or a leader of 0.8. */
async function enableWhileMemberIsMissing(site: ClusterSite): Promise<void> {
  const [first] = site.machines;
  await site.sleep(3000);
  await site.callEtcdApi(first, etcdRequest("Auth/UserAdd", [1, "root"], nestedField(3, [1, 1])));
  await site.callEtcdApi(first, etcdRequest("Auth/UserGrantRole", [1, "root"], [2, "root"]));
  const leader = nodes.get(
    requireDefined(site.machines[nodes.get(first)?.status().leaderId ?? -1], "a leader"),
  );
  const change = { kind: "enable", tokenKey: "key" } as const;
  const outcome = await leader?.execute({ kind: "auth", change, request: null, routed: null });
  expect(outcome?.kind).toBe("done");
  await site.sleep(1000);
}

function loseMajority(site: ClusterSite): void {
  for (const machine of site.machines.slice(1, 4)) machine.kill();
}

/** Afterwards `late` reaches one other member again, but there is no leader. */
async function cutOffDuringAuthEnable(site: ClusterSite, late: SimMachine): Promise<void> {
  site.isolatedHosts.add(late.host);
  await enableWhileMemberIsMissing(site);
  loseMajority(site);
  await site.sleep(5000);
  site.isolatedHosts.clear();
}

async function start(site: ClusterSite, machine: SimMachine): Promise<void> {
  machine.start();
  while (!site.network.ports.has(machine.address)) await site.sleep(1);
}

/** Resolves to the number of keys in a serializable read, or to its error. */
async function read(site: ClusterSite, machine: SimMachine, dialer = site.authenticator.dialer) {
  const answer = await site.callEtcdApi(machine, etcdRequest("KV/Range", [1, "key"], [7, 1]), dialer);
  return typeof answer === "string" ? answer : answer.repeatedMessageField(2).length;
}

const asUser = (site: ClusterSite, name: string) =>
  site.authenticator.dialer.withCredentials(() => [
    ["raftkv-as", `user ${name}`],
    ["raftkv-proof", "proof"],
  ]);

test.each(["stopped", "cut off"])("AuthEnable is refused while a member is %s", (how) =>
  withKey(async (site, late, witness) => {
    await site.enableAuthentication();
    await site.callEtcdApi(witness, etcdRequest("Auth/AuthDisable"));
    if (how === "stopped") await late.stop();
    else site.isolatedHosts.add(late.host);
    await site.sleep(3000);
    const refusal = await site.callEtcdApi(witness, etcdRequest("Auth/AuthEnable"));
    expect([refusal, await read(site, witness)]).toEqual([expect.stringContaining(late.address), 1]);
  }),
);

test("when AuthEnable is answered, each member has saved it", () =>
  withKey(async (site, late, witness) => {
    await site.enableAuthentication();
    await site.callEtcdApi(witness, etcdRequest("Auth/AuthDisable"));
    await site.sleep(1000);
    await site.callEtcdApi(witness, etcdRequest("Auth/AuthEnable"));
    for (const machine of site.machines) machine.kill();
    expect((await loadLatestUsers(late.drive.disk.mount(), DATA_DIRECTORY)).isEnabled).toBe(true);
  }));

test.each(["with", "without"])(
  "a member that has missed AuthEnable needs a login at once, %s a majority",
  (majority) =>
    withKey(async (site, late) => {
      await late.stop();
      await enableWhileMemberIsMissing(site);
      if (majority === "without") loseMajority(site);
      await start(site, late);
      const native = new RpcClient("KeyValueStore", late.address, site.authenticator.dialer);
      const answers = await Promise.all([
        read(site, late),
        read(site, late, asUser(site, "root")),
        native.call("Get", { arg: Buffer.from("key") }, 2000).then(({ found }) => found),
        native.call("TakeSnapshot", {}, 2000).catch(({ code }) => code),
      ]);
      expect(answers).toEqual([NEEDS_LOGIN, 1, false, "permissionDenied"]);
    }),
);

longTest("a member that reaches nobody serves, until it reaches a member that knows of AuthEnable", () =>
  withKey(async (site, late) => {
    await late.stop();
    await enableWhileMemberIsMissing(site);
    loseMajority(site);
    site.isolatedHosts.add(site.machines[0].host);
    await start(site, late);
    await site.sleep(500);
    expect(await read(site, late)).toBe(1);
    site.isolatedHosts.clear();
    await site.sleep(3000);
    expect(await read(site, late)).toBe(NEEDS_LOGIN);
  }),
);

longTest("a running member that was cut off learns of AuthEnable without a leader", () =>
  withKey(async (site, late) => {
    await cutOffDuringAuthEnable(site, late);
    await site.sleep(3000);
    expect(await read(site, late)).toBe(NEEDS_LOGIN);
  }),
);

longTest("a member cancels an anonymous watch as soon as it learns of AuthEnable from another member", () =>
  withKey(async (site, late) => {
    const responses: string[] = [];
    const handler = {
      onMessage: (message: Buffer) => void responses.push(message.toString()),
      onCallEnded: () => {},
      onDrained: () => {},
    };
    const { grpc } = new RpcClient("KeyValueStore", late.address, site.authenticator.dialer);
    const { method, body } = etcdRequest("Watch/Watch", nestedField(1, [1, "key"]));
    grpc.call(grpcPathForMethod(method), { timeoutMs: Infinity }, handler).send(frameMessage(body));
    await site.requireEventually("the watch is created", () => responses.length === 1);
    await cutOffDuringAuthEnable(site, late);
    while ((await read(site, late)) !== NEEDS_LOGIN) await site.sleep(10);
    await site.sleep(50);
    expect(responses.at(-1)).toContain("etcdserver: ");
    grpc.close();
  }),
);

longTest("a member refuses a user that was deleted while it was down", () =>
  withKey(async (site, late, witness) => {
    await site.callEtcdApi(witness, etcdRequest("Auth/UserAdd", [1, "ann"], nestedField(3, [1, 1])));
    await site.callEtcdApi(witness, etcdRequest("Auth/UserGrantRole", [1, "ann"], [2, "root"]));
    await site.enableAuthentication();
    expect(await read(site, late, asUser(site, "ann"))).toBe(1);
    await late.stop();
    await site.callEtcdApi(witness, etcdRequest("Auth/UserDelete", [1, "ann"]));
    loseMajority(site);
    await site.sleep(2000);
    await start(site, late);
    expect(await read(site, late, asUser(site, "ann"))).toBe("etcdserver: permission denied");
  }),
);

test("a member with a damaged users file refuses clients, but helps to elect the leader that it needs", () =>
  withKey(async (site, late) => {
    await site.enableAuthentication();
    for (const machine of site.machines) machine.kill();
    const fs = late.drive.disk.mount();
    const path = usersPath(DATA_DIRECTORY, 4);
    await fs.writeFile(path, Buffer.from("damaged"));
    // Without this file, the member does not know that AuthEnable was committed.
    await fs.removeFile(`${serverPaths(DATA_DIRECTORY, 4).directory}/commit-hint`);
    for (let starts = 0; starts < 2; starts++) {
      late.kill();
      await start(site, late);
      await site.sleep(6000);
      const native = new RpcClient("KeyValueStore", late.address, site.authenticator.dialer);
      expect([
        await read(site, late),
        await native.call("ReadFile", {}, 2000).catch(({ code }) => code),
        await native.call("CheckPeer", {}, 2000).catch(String),
      ]).toEqual([
        "etcdserver: no leader",
        "permissionDenied",
        expect.stringContaining("users file of this member is damaged"),
      ]);
    }
    for (const machine of site.machines.slice(0, 2)) machine.start();
    await site.sleep(5000);
    expect([await read(site, late), await read(site, late, asUser(site, "root"))]).toEqual([NEEDS_LOGIN, 1]);
    expect((await loadLatestUsers(late.drive.disk.mount(), DATA_DIRECTORY)).isEnabled).toBe(true);
  }));

function withoutProof(machine: SimMachine): void {
  const proofs = { proofFor: () => null, verifyProof: () => true };
  machine.serverDependencyOverrides = {
    secretFileOperations: { open: () => proofs, create: () => {}, copy: () => {} },
  };
}

test("a member needs a login although the others withhold their users from it", () =>
  withKey(async (site, late) => {
    await late.stop();
    await enableWhileMemberIsMissing(site);
    loseMajority(site);
    await site.sleep(2000);
    withoutProof(late);
    await start(site, late);
    expect(await read(site, late)).toBe(NEEDS_LOGIN);
  }));

test.each(["sends", "withholds"])(
  "a member that has missed AuthDisable, and %s its users, closes no other one",
  (how) =>
    withKey(async (site, late, witness) => {
      await site.enableAuthentication();
      await late.stop();
      await site.callEtcdApi(witness, etcdRequest("Auth/AuthDisable"));
      await site.sleep(1000);
      await witness.stop();
      loseMajority(site);
      if (how === "withholds") withoutProof(witness);
      await start(site, late);
      await start(site, witness);
      expect(await read(site, witness)).toBe(1);
    }),
);

longTest.each(["all others are stopped", "one other is silent"])(
  "a restart waits for no timeout if %s",
  (state) =>
    withKey(async (site, late, witness) => {
      await late.stop();
      if (state === "one other is silent") site.isolatedHosts.add(witness.host);
      else for (const machine of site.machines) machine.kill();
      await site.sleep(3000);
      await start(site, late);
      const startMs = site.clock.nowMs();
      expect(await read(site, late)).toBe(1);
      expect(site.clock.nowMs() - startMs).toBeLessThan(100);
    }),
);

longTest(
  "a process with --insecure needs a login in its first answer, and events names the ways around it",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", program: earlierRelease("9f757db6") });
    const options = { peers: [0, 1, 2, 3], flags: ["--insecure"] };
    await cluster.bootstrap(options.peers, options);
    const key = btoa("key");
    await cluster.call(3, "kv/put", { key, value: key });
    await cluster.stop([3]);
    await cluster.call(0, "auth/user/add", { name: "root", password: "password" });
    await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
    await cluster.call(0, "auth/enable", {});
    await cluster.kill([1, 2]);
    await waitFor("no member leads", async () => (await cluster.status(0)).leaderId === undefined);
    cluster.launch(3, { ...options, program: EXECUTABLE });
    await waitFor("the port is open", () => fetch(`${cluster.clientUrl(3)}/version`));
    const answer = await cluster
      .call(3, "kv/range", { key, serializable: true })
      .then(JSON.stringify, String);
    expect(answer).toContain(NEEDS_LOGIN);
    const { stderr } = await cluster.run(
      "events",
      "--address",
      cluster.clientUrl(0),
      "--user",
      "root:password",
    );
    expect(stderr).toMatch(/cannot log in.*--secret.*--files/s);
  },
);

longTest("a member that is stopped while it holds calls refuses them at once", () =>
  withKey(async (site, late) => {
    await late.stop();
    await enableWhileMemberIsMissing(site);
    for (const machine of site.machines) machine.pause();
    await start(site, late);
    const answer = read(site, late);
    await site.sleep(200);
    const startMs = site.clock.nowMs();
    const stopped = late.stop();
    expect(await answer).toBe("etcdserver: no leader");
    expect(site.clock.nowMs() - startMs).toBeLessThan(100);
    await stopped;
  }),
);

test("a member that has caught up with AuthDisable forgets that a stopped member withheld its users", () =>
  withKey(async (site, late, witness) => {
    await late.stop();
    await enableWhileMemberIsMissing(site);
    loseMajority(site);
    withoutProof(late);
    await start(site, late);
    expect(await read(site, late)).toBe(NEEDS_LOGIN);
    witness.kill();
    for (const machine of site.machines.slice(1, 4)) machine.start();
    const second = requireDefined(site.machines[1], "the second member");
    await site.requireEventually("AuthDisable", async () =>
      site.isFromExpectedCluster(await site.callEtcdApi(second, etcdRequest("Auth/AuthDisable"))),
    );
    expect(await site.pollUntil(async () => (await read(site, late)) === 1, 10_000)).toBe(true);
  }));
