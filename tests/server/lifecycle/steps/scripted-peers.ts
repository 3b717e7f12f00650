/** Member 0 of cluster "c" on a simulated network, among servers whose answers a test sets. Server N runs at "mN:2380". */
import { expect } from "bun:test";
import { RpcServer, type Handlers } from "../../../../src/api/rpc-server.ts";
import { Authenticator } from "../../../../src/auth/identity.ts";
import { assert } from "../../../../src/base/assert.ts";
import { defaultConfig } from "../../../../src/base/config/config.ts";
import { Random } from "../../../../src/base/random.ts";
import { ExpectedPeers } from "../../../../src/server/access/expected-peers.ts";
import { MemberAddressBook } from "../../../../src/net/member-addresses.ts";
import type { AuthChange } from "../../../../src/engine/kv/auth/auth-change.ts";
import { AuthState } from "../../../../src/engine/kv/auth/auth-state.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../../src/engine/kv/cluster-version.ts";
import type { Node } from "../../../../src/engine/node/node.ts";
import type { Member } from "../../../../src/engine/raft/entry.ts";
import { serverPaths } from "../../../../src/engine/storage/server-files.ts";
import { services } from "../../../../src/net/wire/definition.ts";
import type { ServerOptions, MemberComponents } from "../../../../src/server/options.ts";
import type { FileRepairContext } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { FaultCounter } from "../../../../src/sim/faults/fault-kinds.ts";
import { settingsFromSeed } from "../../../../src/sim/settings.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { currentProcess, type HostProcess } from "../../../../src/sim/world/os/host-process.ts";
import { TcpNetwork } from "../../../../src/sim/world/os/tcp-network.ts";
import {
  PEER_PORT,
  STUB_CLUSTER_SECRET,
  simulatedServerOptions,
} from "../../../../src/sim/world/os/system.ts";
import { VirtualTime } from "../../../virtual-time.ts";
import type { ServerStatus } from "../../../../proto/raft.ts";

type PeerHandlers = Handlers<"KeyValueStore">;

export function voters(...ids: readonly number[]): Member[] {
  return ids.map((id) => ({ id, address: `m${id}:${PEER_PORT}`, voter: true }));
}

export const ADD_ROOT: AuthChange = { kind: "addUser", user: "root", passwordHash: "h" };

/** Returns a state with authentication, root and these users. */
export function enabledUsers(...names: readonly string[]): AuthState {
  const changes: readonly AuthChange[] = [
    ADD_ROOT,
    { kind: "grantRole", user: "root", role: "root" },
    { kind: "enable", tokenKey: "k" },
    ...names.map((user): AuthChange => ({ kind: "addUser", user, passwordHash: null })),
  ];
  return changes.reduce((state, change) => state.withChange(change) as AuthState, new AuthState());
}

export class ScriptedPeers extends VirtualTime {
  readonly disk = new MemoryDisk();
  readonly stopping = new AbortController();
  /** By host. Server 1 leads at first. */
  readonly statuses: Record<number, Partial<ServerStatus>> = {};
  /** Of all servers. The second argument is the number of the server. Other methods return an empty message. */
  readonly answers: {
    -readonly [M in keyof PeerHandlers]?: (request: Parameters<PeerHandlers[M]>[0], host: number) => object;
  } = {
    Status: (_, host) => this.statuses[host] ?? {},
    Reincarnate: () => ({ index: 20, term: 3, members: voters(0, 1, 2) }),
    ReadIndex: () => ({ code: "OK", index: 0 }),
  };
  readonly repairs: object[] = [];
  /** What the node of member 0 reports. */
  readonly own = { id: 0, leaderId: null as number | null, abstains: false, configuration: voters(0, 1, 2) };
  readonly node = { status: () => this.own, appliedIndex: 1 } as unknown as Node;
  readonly server: FileRepairContext & { readonly memberComponents: MemberComponents };
  readonly #calls: { readonly host: number; readonly method: string; readonly request: object }[] = [];
  readonly #closersByHost = new Map<number, () => void>();
  readonly network = new TcpNetwork(
    {
      timeline: this.timeline,
      random: new Random(1),
      settings: {
        ...settingsFromSeed(1),
        network: { ...settingsFromSeed(1).network, latencyMinUs: 100, latencyMaxUs: 200 },
      },
      faultCounter: new FaultCounter(this.timeline),
      recordTraceEvent: () => {},
      fail: (error) => expect.unreachable(String(error)),
    },
    () => false,
  );

  /**
   * From here to its end, the calling test runs as the process of member 0. An asynchronous helper must call this before
   * its first `await`, or its caller keeps the real timers and sockets.
   */
  constructor(given: Partial<ServerOptions> = {}) {
    super();
    const ownProcess = this.network.startProcess("m0");
    ownProcess.enter();
    const simulated = this.#optionsIn(ownProcess);
    const system = { ...simulated.system, createLogger: () => this.log };
    const options = {
      ...simulated,
      id: 0,
      stateDirectory: "/state",
      peerAddressesFromFlags: [],
      stop: this.stop,
      ...given,
    };
    const process = {
      system,
      options,
      log: this.log,
      processId: "this",
      clusterSecretPath: "/state/secret",
      addresses: new MemberAddressBook(defaultConfig(), []),
      authenticator: new Authenticator(
        { dialer: options.dialer, clusterSecretPath: null },
        STUB_CLUSTER_SECRET,
      ),
      expectedPeers: new ExpectedPeers(options as never, new MemberAddressBook(defaultConfig(), [])),
      incidents: { setAsideDirsForOperatorReview: () => [] },
      metrics: { repairs: { record: (repair: object) => this.repairs.push(repair) } },
    } as unknown as MemberComponents;
    const { id, stateDirectory, peerListenOptions } = options;
    this.server = {
      ...process,
      ...peerListenOptions,
      memberComponents: process,
      id,
      stateDirectory,
      fs: this.disk.mount(),
      filePaths: serverPaths(stateDirectory, id),
    };
    this.set(1, { role: "leader" });
    this.set(2, {});
  }

  override outcomeOf<T>(promise: Promise<T>, maxMs?: number): Promise<T | string> {
    assert(currentProcess()?.network === this.network, "the test runs as the process of member 0");
    return super.outcomeOf(promise, maxMs);
  }

  get stop(): AbortSignal {
    return this.stopping.signal;
  }

  /** What the background loops of a running member get. */
  get running() {
    return { ...this.server.memberComponents, clock: this.clock, node: this.node, clusterId: "c" };
  }

  /** Starts a server, or changes its status. */
  set(host: number, status: Partial<ServerStatus>): void {
    const usual = {
      id: host,
      clusterId: "c",
      role: "follower",
      leaderId: 1,
      term: 3,
      members: voters(0, 1, 2),
      clusterVersion: MAX_SUPPORTED_CLUSTER_VERSION,
    };
    this.statuses[host] = { ...usual, ...this.statuses[host], ...status };
    if (!this.network.ports.has(`m${host}:${PEER_PORT}`)) this.#listen(host);
  }

  setBoth(status: Partial<ServerStatus>): void {
    for (const host of [1, 2]) this.set(host, status);
  }

  /** Closes the ports. Calls in flight still get their answers. */
  down(...hosts: readonly number[]): void {
    for (const host of hosts) this.#closersByHost.get(host)?.();
  }

  /** Returns the requests, each with the number of its `host`. */
  requestsOf(method: keyof PeerHandlers): readonly object[] {
    return this.#calls.flatMap((call) =>
      call.method === method ? { host: call.host, ...call.request } : [],
    );
  }

  #optionsIn(process: HostProcess): ReturnType<typeof simulatedServerOptions> {
    const storage = { createFileSystem: () => this.disk.mount(), freeBytes: () => this.disk.freeBytes };
    return simulatedServerOptions(process, storage, null);
  }

  #listen(host: number): void {
    const handlerOf =
      (method: string) =>
      async (request: never): Promise<object> => {
        this.#calls.push({ host, method, request });
        return this.answers[method as keyof PeerHandlers]?.(request, host) ?? {};
      };
    const handlers = Object.keys(services.KeyValueStore).map((method) => [method, handlerOf(method)]);
    const process = this.network.startProcess(`m${host}`);
    process.run(() => {
      const server = new RpcServer({ transport: this.#optionsIn(process).system.newGrpcServer });
      server.addService("KeyValueStore", Object.fromEntries(handlers));
      void server.listen([process.host], PEER_PORT);
      this.#closersByHost.set(host, () => void process.run(() => server.close()));
    });
  }
}
