/** Rule N6 for whole members, in virtual time: far processes get the time that they need, and near ones no more than before. */
import * as grpc from "@grpc/grpc-js";
import { expect, test } from "bun:test";
import { raftKvErrorOrRethrow, RaftKvError } from "../../src/base/errors.ts";
import { FailoverConnection } from "../../src/client/core/connection.ts";
import { RPCS } from "../../src/client/core/rpcs.ts";
import { clusterProblems } from "../../src/health/problems.ts";
import { askStatus } from "../../src/net/probe.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import type { MachineFlags, SimMachine } from "../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { Volume } from "../../src/sim/lifecycle/volume.ts";
import { etcdRequest, nestedField } from "../../src/sim/world/clients/etcd-messages.ts";
import { grpcPathForMethod } from "../../src/sim/world/clients/etcd-call.ts";
import { SdkChannel } from "../../src/sim/world/clients/programs/sdk-channel.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { sendUnaryRequest } from "../../src/net/grpc/client/unary-call.ts";
import { longTest } from "../long-test.ts";
import { atSite } from "./recording/simulated-site.ts";

const USER_TIMEOUT_MS = 30_000;

/** Gives all links, also the operator's, this round trip. */
function setRoundTrip({ network, environment }: ClusterSite, roundTripMs: number): void {
  const oneWayUs = 500 * roundTripMs;
  network.latencyUs = ({ process, peer }) => (process.host === peer.process.host ? 50 : oneWayUs);
  network.randomLatencyUs = () => oneWayUs;
  const connect = network.connect.bind(network);
  network.connect = (process, ip, ...rest) => {
    const isLocal = network.simDns.hostAt(ip) === process.host;
    environment.timeline.schedule(isLocal ? 0 : oneWayUs, () => connect(process, ip, ...rest));
  };
}

/** Resolves to the error's text, or to null. */
function callEtcd(site: ClusterSite, { address }: SimMachine, ...request: Parameters<typeof etcdRequest>) {
  const { method, body } = etcdRequest(...request);
  const client = new RpcClient("KeyValueStore", address, site.authenticator.privilegedDialer).grpc;
  return new Promise<string | null>((resolve) => {
    const options = { timeoutMs: USER_TIMEOUT_MS };
    sendUnaryRequest(client, grpcPathForMethod(method), frameMessage(body), options, (_, { error }) =>
      resolve(error?.message ?? null),
    );
  }).finally(() => client.close());
}

const untilServing = (site: ClusterSite, machine: SimMachine): Promise<void> =>
  site.requireEventually(
    `${machine.host} serves`,
    async () => (await callEtcd(site, machine, "KV/Put", [1, "k"])) === null,
  );

/** Starts three members that are `roundTripMs` from each other and from the operator. */
function acrossSites(roundTripMs: number, story: (site: ClusterSite, log: string[]) => Promise<void>) {
  return atSite(1, async (site) => {
    setRoundTrip(site, roundTripMs);
    const log: string[] = [];
    for (const machine of site.machines) {
      machine.flags.initialCluster = site.machines.map(({ address }) => address);
      machine.onLog = (line) => log.push(line);
      machine.start();
    }
    for (const machine of site.machines) await untilServing(site, machine);
    await story(site, log);
  });
}

const clientOf = <S extends "FrontEnd" | "KeyValueStore">(site: ClusterSite, service: S) =>
  new RpcClient(service, site.machines[0].address, site.authenticator.privilegedDialer);

async function clusterStatus(site: ClusterSite) {
  return clientOf(site, "FrontEnd").call("Status", {}, USER_TIMEOUT_MS);
}

/** Does what `raftkv check` does, while a client writes. */
async function checkUnderLoad(site: ClusterSite, writesPerSecond: number): Promise<void> {
  const writer = clientOf(site, "FrontEnd");
  const write = (): void => {
    void writer.call("Put", { key: Buffer.from("k") }, USER_TIMEOUT_MS).catch(raftKvErrorOrRethrow);
    site.clock.setTimer(1000 / writesPerSecond, write);
  };
  write();
  for (let checks = 0; checks < 2; checks++) {
    const beganAtMs = site.clock.nowMs();
    const { members } = await clusterStatus(site);
    const { verdicts } = await clientOf(site, "FrontEnd").call("CompareMembers", {}, USER_TIMEOUT_MS);
    expect(clusterProblems(members, null, verdicts).map(({ text }) => text)).toEqual([]);
    expect(site.clock.nowMs() - beganAtMs).toBeLessThan(USER_TIMEOUT_MS);
  }
}

async function restartWithEmptyDisk(
  site: ClusterSite,
  log: string[],
  flags: Partial<MachineFlags>,
): Promise<void> {
  const [machine, other = machine] = site.machines;
  machine.kill();
  await untilServing(site, other);
  machine.drive.replaceVolume(new Volume());
  Object.assign(machine.flags, flags);
  log.length = 0;
  machine.start();
  await untilServing(site, machine);
  expect(log.filter((line) => /creating the cluster|no answer in time/.test(line))).toEqual([]);
  expect(machine.lastExitError).toBe("");
}

const STORIES: Record<string, (site: ClusterSite, log: string[]) => Promise<void>> = {
  "check finds no problem at 20 writes a second": (site) => checkUnderLoad(site, 20),
  "check finds no problem at 2 writes a second": (site) => checkUnderLoad(site, 2),
  async "no member warns of a slow link, also when another restarts"(site, log) {
    for (const machine of site.machines) {
      await machine.stop();
      machine.start();
      await untilServing(site, machine);
      await site.sleep(5000);
    }
    expect(log.filter((line) => line.includes("is slow"))).toEqual([]);
  },
  async "a new frontend finds the leader for its first probe"(site) {
    const current = new CurrentCluster(site.authenticator);
    current.set(await clusterStatus(site));
    expect(await current.problems(false)).toEqual([]);
  },
  async "auth enable is confirmed"(site) {
    const [first] = site.machines;
    expect(await callEtcd(site, first, "Auth/UserAdd", [1, "root"], nestedField(3, [1, 1]))).toBeNull();
    expect(await callEtcd(site, first, "Auth/UserGrantRole", [1, "root"], [2, "root"])).toBeNull();
    expect(await callEtcd(site, first, "Auth/AuthEnable")).toBeNull();
  },
  async "the leadership is transferred"(site) {
    const { code, error } = await clientOf(site, "FrontEnd").call("TransferLeadership", {}, USER_TIMEOUT_MS);
    expect({ code, error }).toEqual({ code: "OK", error: "" });
  },
  async "a member is added"(site) {
    const { spareMachine: added, machines } = site;
    expect(await callEtcd(site, machines[0], "Cluster/MemberAdd", [1, `http://${added.address}`])).toBeNull();
    added.flags.initialCluster = [...machines, added].map(({ address }) => address);
    added.flags.initialClusterState = "existing";
    added.start();
    await untilServing(site, added);
  },
  "a member rejoins at its first attempt": (site, log) =>
    restartWithEmptyDisk(site, log, { initialClusterState: "rejoin" }),
  "a member that has lost its disk and knows only itself creates no second cluster": (site, log) =>
    restartWithEmptyDisk(site, log, { initialCluster: [site.machines[0].address], autoRejoin: true }),
  async "the TypeScript client keeps its first connection"(site) {
    let dials = 0;
    const connection = new FailoverConnection({
      grpc,
      dial: (address) => ((dials += 1), new SdkChannel(address, () => {})),
      metadataFor: () => ({}),
      addresses: [site.machines[0].address],
      account: null,
      timeoutMs: 10_000,
    });
    for (let reads = 0; reads < 5; reads++)
      await connection.read(RPCS.members, { linearizable: true }, connection.newTimeBudget());
    // The first dial ends after a second, which the longest TCP handshake takes too.
    expect(dials).toBeLessThanOrEqual(2);
  },
};

for (const roundTripMs of [150, 400, 1000])
  for (const [name, story] of Object.entries(STORIES))
    (roundTripMs === 1000 ? test : longTest)(`N6: at ${roundTripMs} ms, ${name}`, () =>
      acrossSites(roundTripMs, story),
    );

/** Resolves to how long a call takes to fail. */
async function failureMs(site: ClusterSite, call: () => Promise<unknown>): Promise<number> {
  const beganAtMs = site.clock.nowMs();
  expect(await call().catch(raftKvErrorOrRethrow)).toBeInstanceOf(RaftKvError);
  return Math.round(site.clock.nowMs() - beganAtMs);
}

test("N6: a first call with a short timeout reaches a far member, but a user's deadline holds", () =>
  acrossSites(1000, async (site) => {
    expect(await askStatus(site.authenticator.dialer, site.machines[0].address, 200)).toMatchObject({
      id: 0,
    });
    expect(await failureMs(site, () => clientOf(site, "KeyValueStore").call("Status", {}, 200, 1500))).toBe(
      1500,
    );
  }));

test("N6: a paused member that is near gets no extra time", () =>
  acrossSites(1, async (site) => {
    const connected = clientOf(site, "KeyValueStore");
    await connected.call("Status", {}, 500);
    site.machines[0].pause();
    expect(await failureMs(site, () => connected.call("Status", {}, 500))).toBe(500);
    expect(await failureMs(site, () => clientOf(site, "KeyValueStore").call("Status", {}, 500))).toBe(500);
  }));

test("N6: a silent machine gets the longest round trip only once, and only if its distance is unknown", () =>
  acrossSites(1, async (site) => {
    const { clusterId } = await clusterStatus(site);
    const { address, host } = site.machines[0];
    site.isolatedHosts.add(host);
    const stranger = clientOf(site, "KeyValueStore");
    expect(await failureMs(site, () => stranger.call("Status", {}, 500))).toBe(1200);
    await site.sleep(100);
    expect(await failureMs(site, () => stranger.call("Status", {}, 500))).toBe(500);

    site.isolatedHosts.clear();
    const dialer = site.authenticator.dialer.withExpectedMember({ clusterId, id: 0 });
    await new RpcClient("KeyValueStore", address, dialer).call("Status", {}, 500);
    site.isolatedHosts.add(host);
    expect(await failureMs(site, () => clientOf(site, "KeyValueStore").call("Status", {}, 500))).toBe(500);
  }));
