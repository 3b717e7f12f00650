/**
 * A firewall between the machines of a test network. It needs `nft` and `ss`, and leaves the connections of the test's own process alone.
 * Packets are dropped in the namespace where they arrive, so that the sender gets no error.
 */
import type { NetworkNamespaces } from "./network-namespaces.ts";

const TABLE = `table ip firewall {
  set forgotten { type ipv4_addr . inet_service . inet_service; }
  set blocked { type ipv4_addr; }
  chain input {
    type filter hook input priority 0;
    ip saddr . tcp sport . tcp dport @forgotten drop;
    ip saddr @blocked drop;
  }
}`;

/** A TCP connection, as one of its two machines sees it. */
interface Connection {
  readonly port: string;
  readonly peer: number;
  readonly peerPort: string;
  /** The time since its last packet. */
  readonly idleMs: number;
}

export class Firewall {
  readonly #network: NetworkNamespaces;
  /** The creation of the table, by machine. */
  readonly #tables = new Map<number, Promise<unknown>>();

  constructor(network: NetworkNamespaces) {
    this.#network = network;
  }

  /**
   * Drops all further packets of the present connections of these machines, if they have been idle for `idleMs`. New connections pass.
   * Resolves to the number of forgotten connections.
   */
  async forget(ids: readonly number[], idleMs: number = 0): Promise<number> {
    const elements = new Map<number, Set<string>>();
    const drop = (from: number, fromPort: string, to: number, toPort: string): void => {
      const element = `${this.#network.addressOf(from)} . ${fromPort} . ${toPort}`;
      elements.set(to, (elements.get(to) ?? new Set<string>()).add(element));
    };
    for (const id of ids) {
      const idle = (await this.#connectionsOf(id)).filter((each) => each.idleMs >= idleMs);
      for (const { port, peer, peerPort } of idle) {
        drop(id, port, peer, peerPort);
        drop(peer, peerPort, id, port);
      }
    }
    await Promise.all(
      Array.from(elements, ([id, set]) =>
        this.#nft(id, `add element ip firewall forgotten { ${[...set].join()} }`),
      ),
    );
    return [...elements.values()].reduce((sum, set) => sum + set.size, 0) / 2;
  }

  /** Resets the connections of these machines. */
  async reset(ids: readonly number[]): Promise<void> {
    const filter = this.#network.ids.map((id) => `dst ${this.#network.addressOf(id)}`).join(" or ");
    await Promise.all(ids.map((id) => this.#network.runOn(id, "ss", "-tn", "--kill", filter)));
  }

  /** Drops all packets from these machines to `to`, also replies. */
  block(from: readonly number[], to: number): Promise<void> {
    const ips = from.map((id) => this.#network.addressOf(id));
    return this.#nft(to, `add element ip firewall blocked { ${ips.join()} }`);
  }

  /** Ends every `block`. Forgotten connections stay forgotten. */
  async unblock(): Promise<void> {
    await Promise.all(
      Array.from(this.#tables.keys(), (id) => this.#nft(id, "flush set ip firewall blocked")),
    );
  }

  async #connectionsOf(id: number): Promise<readonly Connection[]> {
    const lines = await this.#network.runOn(id, "ss", "-tnHO", "--info", "state", "established");
    return lines.split("\n").flatMap((line) => {
      // A socket that listens on all addresses shows them as [::ffff:10.1.2.3].
      const [, port = "", ip, peerPort = ""] = /:(\d+)\s+(?:\[::ffff:)?([\d.]+)\]?:(\d+)/.exec(line) ?? [];
      const peer = this.#network.ids.find((each) => this.#network.addressOf(each) === ip);
      if (peer === undefined || peer === id) return [];
      // ss leaves out a time of 0.
      const times = [/lastsnd:(\d+)/, /lastrcv:(\d+)/, /lastack:(\d+)/].map((time) =>
        Number(time.exec(line)?.[1] ?? 0),
      );
      return [{ port, peer, peerPort, idleMs: Math.min(...times) }];
    });
  }

  async #nft(id: number, command: string): Promise<void> {
    if (!this.#tables.has(id)) this.#tables.set(id, this.#network.runOn(id, "nft", TABLE));
    await this.#tables.get(id);
    await this.#network.runOn(id, "nft", command);
  }
}
