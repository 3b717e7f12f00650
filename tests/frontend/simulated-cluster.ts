/** Three whole members, frontends and clients of etcd's API, in virtual time. */
import { expect } from "bun:test";
import { Authenticator } from "../../src/auth/identity.ts";
import { requireDefined } from "../../src/base/assert.ts";
import { defaultConfig } from "../../src/base/config/config.ts";
import { startFrontendWithoutSupervisor } from "../../src/frontend/frontend.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import type { Metadata } from "../../src/net/grpc/metadata.ts";
import type { GrpcError } from "../../src/net/grpc/status.ts";
import type { SimMachine } from "../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { settingsFromSeed } from "../../src/sim/settings.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { SimDialer } from "../../src/sim/world/os/sim-dialer.ts";
import { STUB_CLUSTER_SECRET } from "../../src/sim/world/os/system.ts";
import { methodOf, type Response } from "../conformance/any-etcd/etcd-api.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { etcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import type { Rpc } from "../../src/net/wire/rpc.ts";
import type { GrpcCallOptions } from "../../src/net/grpc/client/client-call.ts";
import { services, type ServiceName } from "../../src/net/wire/definition.ts";
import type { ServiceRpcs } from "../../src/net/wire/wire.ts";
import type { RequestOf, ResponseOf } from "../../src/net/rpc-client.ts";

export const TOKEN_LIFETIME_MS = 5000;
/** Larger watch responses are split into fragments. */
export const FRAGMENT_BYTES = 64 * 1024;
const PATIENCE_MS = 20_000;
const CONFIG = { ...defaultConfig(), baseAddress: "0.0.0.0", tokenLifetimeMs: TOKEN_LIFETIME_MS };

/** Runs a story on a cluster that has a leader. `budgetBytes` is the memory budget of each process. */
export function withCluster(
  story: (site: ClusterSite) => Promise<void>,
  budgetBytes?: number,
): Promise<void> {
  const drawn = settingsFromSeed(1);
  const begin = async (site: ClusterSite): Promise<void> => {
    for (const machine of site.machines) {
      machine.config = CONFIG;
      machine.flags.initialCluster = site.machines.map(({ address }) => address);
      machine.serverDependencyOverrides = { tuning: { etcdServices: { watchSliceBytes: FRAGMENT_BYTES } } };
      machine.start();
    }
    for (const machine of site.machines) await site.learnClusterIdFrom(machine);
    await story(site);
  };
  return atSite(1, begin, {
    ...drawn,
    tinyBudgetBytes: budgetBytes ?? drawn.tinyBudgetBytes,
    network: { ...drawn.network, latencyMinUs: 100, latencyMaxUs: 200 },
    disk: { ...drawn.disk, latencyMinUs: 300, latencyMaxUs: 300 },
    maxSegmentBytes: 16 * 1024 * 1024,
  });
}

/** Waits for a leader. Returns its machine, and then those of the other running members. */
export async function leaderFirst(site: ClusterSite): Promise<readonly [SimMachine, ...SimMachine[]]> {
  const running = site.machines.filter(({ isServing }) => isServing);
  let leader: SimMachine | undefined;
  await site.requireEventually("a member leads", async () => {
    for (const machine of running) if ((await site.statusOf(machine))?.role === "leader") leader = machine;
    return leader !== undefined;
  });
  return [requireDefined(leader, "a member leads"), ...running.filter((machine) => machine !== leader)];
}

/** Makes a call at the leader, with all rights. */
export async function administer(
  site: ClusterSite,
  ...request: Parameters<typeof etcdRequest>
): Promise<void> {
  const [leader] = await leaderFirst(site);
  expect(await site.callEtcdApi(leader, etcdRequest(...request))).not.toBeString();
}

export async function killLeader(site: ClusterSite): Promise<void> {
  (await leaderFirst(site))[0].kill();
  await site.sleep(2000);
}

export async function logIn(site: ClusterSite): Promise<string> {
  await administer(site, "Auth/UserAdd", [1, "alice"], [2, "password"]);
  await site.enableAuthentication();
  await administer(site, "Auth/UserGrantRole", [1, "alice"], [2, "root"]);
  const login = { name: "alice", password: "password" };
  return (await new SimEtcdApi(site.machines[0]).call("Auth/Authenticate", login)).token;
}

/** Starts a frontend. Its `stop` does what SIGTERM does. */
export async function startFrontend(site: ClusterSite, { hasSecret = true } = {}) {
  const process = site.network.startProcess("frontend");
  const secret = hasSecret ? STUB_CLUSTER_SECRET : { proofFor: () => null, verifyProof: () => false };
  const frontend = await process.run(() =>
    startFrontendWithoutSupervisor({
      config: CONFIG,
      tls: null,
      authenticator: new Authenticator({ dialer: new SimDialer(process), clusterSecretPath: null }, secret),
      seeds: site.machines.map(({ address }) => ({ id: null, address })),
      fs: new MemoryDisk().mount(),
      version: "simulated",
    }),
  );
  return {
    host: process.host,
    address: `${process.host}:${CONFIG.frontEnd.port}`,
    stop: () => process.run(() => frontend.stop()).then(() => process.kill()),
  };
}

/** A client with one connection. It replaces `EtcdApi`, because grpc-js cannot use simulated sockets. */
export class SimEtcdApi {
  readonly grpc: GrpcClient;
  /** The deadline that calls announce. The client has no timer of its own, so it sees what the server answers. */
  timeoutMs = Infinity;
  readonly #metadata: Metadata;

  constructor({ address }: { readonly address: string }, metadata: Readonly<Record<string, string>> = {}) {
    this.grpc = new GrpcClient(address, { maxMessageBytes: Infinity, streamWindowBytes: FRAGMENT_BYTES });
    this.#metadata = Object.entries(metadata);
  }

  /** Rejects with "CODE text", the code being a number. */
  call(method: string, request: object = {}): Promise<Response> {
    return this.start(method, request).next();
  }

  callNative<S extends ServiceName, M extends keyof ServiceRpcs[S] & string>(
    service: S,
    method: M,
    request: RequestOf<S, M>,
  ): Promise<ResponseOf<S, M>> {
    const options = { timeoutMs: this.timeoutMs, metadata: this.#metadata };
    const stream = new SimStream<ResponseOf<S, M>>(this.grpc, services[service][method], options);
    stream.send(request, true);
    return stream.next();
  }

  /** Starts a call that has one request. */
  start(method: string, request: object): SimStream<Response> {
    const stream = this.stream<Response>(method);
    stream.send(request, true);
    return stream;
  }

  stream<R>(method: string): SimStream<R> {
    return new SimStream(this.grpc, methodOf(method), {
      timeoutMs: this.timeoutMs,
      metadata: this.#metadata,
    });
  }
}

export class SimStream<R> {
  readonly #method: Rpc<object, unknown>;
  readonly #stream: ClientStream;
  readonly #responses: AsyncIterator<Buffer>;

  constructor(grpc: GrpcClient, method: Rpc<object, unknown>, options: GrpcCallOptions) {
    this.#method = method;
    this.#stream = new ClientStream(grpc, method.path, options);
    this.#stream.call.dropDeadline();
    this.#responses = this.#stream[Symbol.asyncIterator]();
  }

  send(request: object, isLast = false): void {
    this.#stream.call.send(frameMessage(this.#method.requestSerialize(request)), isLast);
  }

  /** Rejects with "CODE text" when the call fails, and if there is no response for long. */
  async next(): Promise<R> {
    const arrived = this.#responses.next().catch(({ status, message }: GrpcError) => {
      throw new Error(`${status} ${message}`);
    });
    const next = await Promise.race([arrived, Bun.sleep(PATIENCE_MS).then(() => null)]);
    if (next === null || next.done === true) throw new Error("no response");
    return this.#method.responseDeserialize(next.value) as R;
  }

  cancel(): void {
    this.#stream.call.cancel();
  }
}
