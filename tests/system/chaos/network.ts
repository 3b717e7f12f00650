import { formatPeers } from "../../../src/base/config/peers.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { LinkProxy, PASS, type Treatment } from "./link-proxy.ts";
import type { Packets } from "./packet-faults.ts";

export type Link = readonly [from: MemberId, to: MemberId];

/**
 * The network between the servers: each server reaches every other one through a proxy. `treat` affects all bytes from
 * one server to another, in connections of either of them.
 */
export class ChaosNetwork {
  readonly #ids: readonly MemberId[];
  /** By the server that connects, then by the server it connects to. */
  readonly #proxies: ReadonlyMap<MemberId, ReadonlyMap<MemberId, LinkProxy>>;

  private constructor(
    ids: readonly MemberId[],
    proxies: ReadonlyMap<MemberId, ReadonlyMap<MemberId, LinkProxy>>,
  ) {
    this.#ids = ids;
    this.#proxies = proxies;
  }

  static async create(ids: readonly MemberId[], portOf: (id: MemberId) => number): Promise<ChaosNetwork> {
    const proxies = new Map<MemberId, Map<MemberId, LinkProxy>>();
    for (const from of ids) {
      const links = new Map<MemberId, LinkProxy>();
      for (const to of ids) if (to !== from) links.set(to, await LinkProxy.to(portOf(to)));
      proxies.set(from, links);
    }
    return new ChaosNetwork(ids, proxies);
  }

  /** Returns the value of --via for a server: where it reaches each of the others. */
  via(from: MemberId): string {
    const links = [...(this.#proxies.get(from) ?? [])];
    return formatPeers(links.map(([id, { port }]) => ({ id, address: `127.0.0.1:${port}` })));
  }

  treat(from: MemberId, to: MemberId, treatment: Treatment): void {
    this.#link(from, to).treat("forward", treatment);
    this.#link(to, from).treat("backward", treatment);
  }

  /** Returns the packets that go from the first server of each link to the second, in connections of either. */
  packetsOf(links: readonly Link[]): Packets {
    return {
      toPorts: links.map(([from, to]) => this.#link(from, to).port),
      fromPorts: links.map(([from, to]) => this.#link(to, from).port),
    };
  }

  /** Resets every connection between the two servers. */
  reset(one: MemberId, other: MemberId): void {
    this.#link(one, other).reset();
    this.#link(other, one).reset();
  }

  heal(): void {
    for (const from of this.#ids) {
      for (const to of this.#ids) if (to !== from) this.treat(from, to, PASS);
    }
  }

  async close(): Promise<void> {
    for (const links of this.#proxies.values()) {
      await Promise.all(Array.from(links.values(), (proxy) => proxy.close()));
    }
  }

  #link(from: MemberId, to: MemberId): LinkProxy {
    const proxy = this.#proxies.get(from)?.get(to);
    if (proxy === undefined) throw new RangeError(`there is no link from server ${from} to server ${to}`);
    return proxy;
  }
}
