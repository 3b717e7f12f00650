/** Sends a benchmark's calls to a cluster, either through a frontend or directly to the servers. */
import { requireDefined } from "../../../base/assert.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { FrontendClient } from "../../../client/commands/frontend-client.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { RpcClient } from "../../../net/rpc-client.ts";
import type { BenchmarkOperation } from "./workload.ts";

export interface BenchConnectionOptions {
  readonly consistency: "linearizable" | "local";
  readonly timeoutMs: number;
  /** The number of connections to open to the frontend, or to each server. */
  readonly connections: number;
  readonly dialer: Dialer;
}

/**
 * The outcome of a call. `code` is the reply's result code, such as "OK". If no reply arrived, it is the code of the
 * RaftKvError.
 */
export interface BenchReply {
  readonly code: string;
  readonly error: string;
}

/** The cluster under test. Calls are never retried, because the benchmark counts errors. */
export interface BenchTarget extends Disposable {
  call(operation: BenchmarkOperation): Promise<BenchReply>;
  /** Sends several encoded puts in one call. */
  putMany(writes: readonly Buffer[]): Promise<BenchReply>;
  /** Returns the highest term that any server knows. Rejects with RaftKvError when none answers. */
  fetchHighestTerm(): Promise<number>;
}

export class FrontendTarget implements BenchTarget {
  readonly #clients: readonly RpcClient<"FrontEnd">[];
  readonly #options: BenchConnectionOptions;
  #callCount = 0;

  constructor(address: string, options: BenchConnectionOptions) {
    this.#options = options;
    this.#clients = Array.from(
      { length: options.connections },
      () => new RpcClient("FrontEnd", address, options.dialer),
    );
  }

  call(operation: BenchmarkOperation): Promise<BenchReply> {
    const { consistency, timeoutMs } = this.#options;
    const client = roundRobin(this.#clients, this.#callCount++);
    const { key } = operation;
    if (operation.kind === "put") {
      return client.call("Put", { key, value: operation.value }, timeoutMs, timeoutMs).catch(replyForError);
    }
    const level = consistency === "local" ? "LOCAL" : "LINEARIZABLE";
    return client.call("Get", { key, consistency: level }, timeoutMs, timeoutMs).catch(replyForError);
  }

  putMany(writes: readonly Buffer[]): Promise<BenchReply> {
    return roundRobin(this.#clients, 0)
      .call("PutMany", { writes }, this.#options.timeoutMs, this.#options.timeoutMs)
      .catch(replyForError);
  }

  async fetchHighestTerm(): Promise<number> {
    using frontend = new FrontendClient(
      roundRobin(this.#clients, 0).address,
      this.#options.timeoutMs,
      this.#options.dialer,
    );
    const { members } = await frontend.call("Status", {});
    return Math.max(0, ...members.map(({ server }) => server?.term ?? 0));
  }

  [Symbol.dispose](): void {
    for (const client of this.#clients) client.close();
  }
}

/** Sends writes and linearizable reads to the leader, and local reads to all servers in turn. */
export class DirectToServersTarget implements BenchTarget {
  /** The connections to each server. */
  readonly #clientsByServer: readonly (readonly RpcClient<"KeyValueStore">[])[];
  readonly #options: BenchConnectionOptions;
  /** The index in `#clientsByServer` of the presumed leader. */
  #presumedLeaderArrayIndex = 0;
  #callCount = 0;

  /** `addresses` must list every server of the cluster. */
  constructor(addresses: readonly string[], options: BenchConnectionOptions) {
    const { connections: length } = options;
    this.#options = options;
    this.#clientsByServer = addresses.map((address) =>
      Array.from({ length }, () => new RpcClient("KeyValueStore", address, options.dialer)),
    );
  }

  call(operation: BenchmarkOperation): Promise<BenchReply> {
    const { consistency, timeoutMs } = this.#options;
    const { kind, key } = operation;
    const turn = this.#callCount++;
    if (kind === "get" && consistency === "local") {
      const server = roundRobin(this.#clientsByServer, turn);
      const client = roundRobin(server, Math.floor(turn / this.#clientsByServer.length));
      return client
        .call("Get", { arg: key, consistency: "LOCAL" }, timeoutMs, timeoutMs)
        .catch(replyForError);
    }
    return this.#callLeader(turn, (leader) =>
      kind === "put"
        ? leader.call("Put", { key, value: operation.value }, timeoutMs, timeoutMs)
        : leader.call("Get", { arg: key, consistency: "LINEARIZABLE" }, timeoutMs, timeoutMs),
    );
  }

  putMany(writes: readonly Buffer[]): Promise<BenchReply> {
    return this.#callLeader(0, (leader) =>
      leader.call("PutMany", { writes }, this.#options.timeoutMs, this.#options.timeoutMs),
    );
  }

  async fetchHighestTerm(): Promise<number> {
    const answers = await Promise.allSettled(
      this.#clientsByServer.map((server) =>
        roundRobin(server, 0).call("Status", {}, this.#options.timeoutMs, this.#options.timeoutMs),
      ),
    );
    const terms = answers.map((answer) => (answer.status === "fulfilled" ? answer.value.term : -1));
    const term = Math.max(...terms);
    const [first] = answers;
    if (term === -1 && first?.status === "rejected") throw first.reason;
    const leader = answers.findIndex(
      (answer) =>
        answer.status === "fulfilled" && answer.value.role === "leader" && answer.value.term === term,
    );
    if (leader !== -1) this.#presumedLeaderArrayIndex = leader;
    return term;
  }

  [Symbol.dispose](): void {
    for (const client of this.#clientsByServer.flat()) client.close();
  }

  async #callLeader(
    turn: number,
    send: (leader: RpcClient<"KeyValueStore">) => Promise<BenchReply>,
  ): Promise<BenchReply> {
    const leader = this.#presumedLeaderArrayIndex;
    const result = await send(roundRobin(roundRobin(this.#clientsByServer, leader), turn)).catch(
      replyForError,
    );
    const isGone = result.code === "NOT_LEADER" || result.code === "unavailable";
    // Try the next server as the leader, unless a concurrent call that also failed has already switched servers.
    if (isGone && leader === this.#presumedLeaderArrayIndex)
      this.#presumedLeaderArrayIndex = (leader + 1) % this.#clientsByServer.length;
    return result;
  }
}

function replyForError(error: unknown): BenchReply {
  if (error instanceof RaftKvError) return { code: error.code, error: error.message };
  throw error;
}

function roundRobin<T>(list: readonly T[], turn: number): T {
  return requireDefined(list[turn % list.length], "an empty list has no turns");
}
