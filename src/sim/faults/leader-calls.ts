import type { Node } from "../../engine/node/node.ts";
import type { SimCluster } from "../world/cluster.ts";
import type { SimServer } from "../world/server.ts";

/** After this time an operator no longer waits for an answer. */
const CALL_TIMEOUT_US = 1_000_000;

/** The server that a call has reached, and its state at that time. If the server crashes later, the call is never answered. */
interface UnansweredCallToServer {
  readonly server: SimServer;
  readonly serverStateAtCall: SimServer["state"];
}

/** Sends an operator's calls to a server that believes it is the leader. The network may delay or lose them. */
export class SimOperatorClient {
  readonly #cluster: SimCluster;
  readonly #pendingCalls = new Set<UnansweredCallToServer>();
  #isStopped = false;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  /** Stops sending calls and delivering responses. The promises of pending calls never settle. */
  stop(): void {
    this.#isStopped = true;
  }

  /** Whether an operator's call is still pending at a running server. */
  get hasPendingCall(): boolean {
    return [...this.#pendingCalls].some(
      ({ server, serverStateAtCall }) => server.state === serverStateAtCall,
    );
  }

  /** Returns a server that claims to lead, or null. */
  findLeader(): { readonly server: SimServer; readonly node: Node } | null {
    const leaders = this.#cluster.servers.flatMap((server) =>
      server.node?.status().role === "leader" ? [{ server, node: server.node }] : [],
    );
    const [leader] = this.#cluster.random.shuffle(leaders);
    return leader ?? null;
  }

  /** Runs `action` at a server that claims to lead. Resolves to null if no server claims to lead, or if the call times out. */
  callLeader<T>(action: (server: SimServer, node: Node) => Promise<T>): Promise<T | null> {
    const { network, timeline, fail } = this.#cluster;
    const leader = this.findLeader();
    if (leader === null || this.#isStopped) return Promise.resolve(null);
    const { server } = leader;
    const { promise, resolve } = Promise.withResolvers<T | null>();
    const settle = (answer: T | null): void => {
      if (!this.#isStopped) resolve(answer);
    };
    timeline.schedule(CALL_TIMEOUT_US, () => settle(null));
    network.sendOnClientLink(() => {
      if (server.node === null) return;
      server.process.scheduleIoCallback(0, () => {
        if (server.node === null || this.#isStopped) return;
        const call = { server, serverStateAtCall: server.state };
        this.#pendingCalls.add(call);
        action(server, server.node)
          .finally(() => this.#pendingCalls.delete(call))
          .then((answer) => network.sendOnClientLink(() => settle(answer)), fail);
      });
    });
    return promise;
  }
}
