import { newCluster, type Cluster } from "../../src/routing/calls/cluster.ts";
import type { Configuration } from "../../src/engine/raft/configuration.ts";
import { RpcServer, type CallContext } from "../../src/api/rpc-server.ts";
import type {
  AddMemberArgs,
  GenericResponse,
  KeyValue,
  PutManyArgs,
  ServerStatus,
  StringArg,
  TransferArgs,
} from "../../src/net/wire/wire.ts";
import { freePorts } from "../harness/free-ports.ts";
import type { ServedMethod } from "../../src/api/calls/pipeline.ts";
import { allHandlers } from "../harness/handlers.ts";

/** The answer of a paused process. */
export function never(): Promise<never> {
  return new Promise(() => {});
}

/** A KeyValueStore server in this process, whose answers a test can set. */
export class FakeStore {
  role = "follower";
  term = 1;
  /** The leader that a follower reports. */
  leaderId: number | null = null;
  abstains = false;
  clusterId: string;
  /** Empty: as a server that waits to be added. */
  members: Configuration = [];
  configurationIndex = 0;
  commitIndex = 0;
  readonly id: number;
  /** All received Put calls, in order. */
  readonly puts: KeyValue[] = [];
  /** All received PutMany calls, in order. */
  readonly batches: PutManyArgs[] = [];
  onStatus: () => Promise<void> = async () => {};
  onPut: (put: KeyValue, call: CallContext) => Promise<Partial<GenericResponse>> = async () =>
    this.role === "leader" ? { success: true } : { code: "NOT_LEADER", error: "not the leader" };
  onPutMany: (args: PutManyArgs) => Promise<Partial<GenericResponse>> = async () =>
    this.role === "leader" ? { success: true } : { code: "NOT_LEADER", error: "not the leader" };
  onGet: (get: StringArg) => Promise<Partial<KeyValue>> = async () =>
    this.role === "leader" ? {} : { code: "NOT_LEADER", error: "not the leader" };
  onAdd: (args: AddMemberArgs) => Promise<Partial<GenericResponse>> = never;
  onPromote: (id: number) => Promise<Partial<GenericResponse>> = never;
  onRemove: (id: number) => Promise<Partial<GenericResponse>> = never;
  onTransfer: (args: TransferArgs) => Promise<Partial<GenericResponse>> = never;
  readonly #server = new RpcServer();

  constructor(id: number, clusterId: string) {
    this.id = id;
    this.clusterId = clusterId;
  }

  async listen(port: number): Promise<void> {
    this.#server.addService("KeyValueStore", {
      ...allHandlers("KeyValueStore", never),
      ping: async () => ({ success: true }),
      AddMember: (args) => this.onAdd(args),
      PromoteMember: ({ arg }) => this.onPromote(arg),
      RemoveMember: ({ arg }) => this.onRemove(arg),
      TransferLeadership: (args) => this.onTransfer(args),
      Status: () => this.#status(),
      Get: (get) => this.onGet(get),
      PutMany: (args) => {
        this.batches.push(args);
        return this.onPutMany(args);
      },
      Put: (put, call) => {
        this.puts.push(put);
        return this.onPut(put, call);
      },
    });
    this.#server.addService("FrontEnd", {
      Get: ({ key, consistency }) => this.onGet({ arg: key, consistency }),
    });
    await this.#server.listen(["127.0.0.1"], port);
  }

  /** Listens on another port, too. */
  listenAlsoOn(port: number): Promise<number> {
    return this.#server.listen(["127.0.0.1"], port);
  }

  /** Serves methods of etcd's clients. */
  addMethods(methods: readonly ServedMethod[]): void {
    this.#server.addMethods(methods);
  }

  /** Becomes the leader of `term`. */
  lead(term: number): void {
    this.role = "leader";
    this.term = term;
  }

  /** Adopts the configuration in the log entry at `index`. */
  configure(members: Configuration, index: number): void {
    this.members = members;
    this.configurationIndex = index;
    this.commitIndex = index;
  }

  /** Stops answering, like a process after SIGSTOP. */
  stall(): void {
    this.onStatus = never;
    this.onPut = never;
    this.onGet = never;
  }

  close(): Promise<void> {
    return this.#server.close();
  }

  async #status(): Promise<Partial<ServerStatus>> {
    await this.onStatus();
    const { id, clusterId, role, term, abstains, configurationIndex, commitIndex } = this;
    const members = [...this.members];
    const status = { id, clusterId, role, term, abstains, members, configurationIndex, commitIndex };
    const leaderId = role === "leader" ? id : this.leaderId;
    return { ...status, ...(leaderId !== null && { leaderId }), pid: process.pid, version: "fake" };
  }
}

/** Servers 0 to n-1 of one cluster. All start as followers. */
export class FakeCluster implements AsyncDisposable {
  readonly cluster: Cluster;
  readonly stores: readonly FakeStore[];
  readonly #basePort: number;

  private constructor(cluster: Cluster, stores: readonly FakeStore[], basePort: number) {
    this.cluster = cluster;
    this.stores = stores;
    this.#basePort = basePort;
  }

  static async start(servers: number, clusterId = "fake"): Promise<FakeCluster> {
    const stores = Array.from({ length: servers }, (_, id) => new FakeStore(id, clusterId));
    const basePort = await freePorts(servers);
    await Promise.all(stores.map((store) => store.listen(basePort + store.id)));
    const cluster = newCluster(clusterId, servers, (id) => `127.0.0.1:${basePort + id}`);
    return new FakeCluster(cluster, stores, basePort);
  }

  readonly addressOf = (id: number): string => `127.0.0.1:${this.#basePort + id}`;

  store(id: number): FakeStore {
    const store = this.stores[id];
    if (store === undefined) throw new Error(`no fake server ${id}`);
    return store;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.stores.map((store) => store.close()));
  }
}
