import type { ServerStatus } from "../../../src/net/wire/wire.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";
import { EtcdApi } from "./etcd-api.ts";

/** Set it to "host:port" of an etcd, and the tests that need no other server judge etcd instead of RaftKV. */
const ETCD = process.env["ETCD"];
export const IS_ETCD = ETCD !== undefined;
export const onlyRaftKv = needs("RaftKV", !IS_ETCD);

/** These tests do not repeat a call that an election has interrupted, so a busy machine must not cause one. */
const STABLE_LEADER = `
[Raft]
election_timeout_min_ms = 1500
election_timeout_max_ms = 2500
`;

/** Clients of what these tests judge: three members without a frontend, or the etcd that ETCD names. */
export class EtcdTarget {
  readonly #deployment: Deployment | null;
  readonly #clients: EtcdApi[] = [];

  private constructor(deployment: Deployment | null) {
    this.#deployment = deployment;
  }

  static async start(): Promise<EtcdTarget> {
    if (ETCD !== undefined) return new EtcdTarget(null);
    const deployment = await Deployment.create({ settings: STABLE_LEADER });
    await deployment.bootstrap([0, 1, 2]);
    await waitFor("all servers know the leader", async () => {
      const leader = await deployment.leader(3);
      const all = await Promise.all([0, 1, 2].map((id) => deployment.status(id)));
      return all.every(({ leaderId }) => leaderId === leader.id);
    });
    return new EtcdTarget(deployment);
  }

  get deployment(): Deployment {
    if (this.#deployment === null) throw new Error("not with etcd");
    return this.#deployment;
  }

  /** Returns "host:port" of a server. */
  addressOf(id: number): string {
    return ETCD ?? this.deployment.address(id);
  }

  /** Returns a new client of a server. */
  client(id = 0): EtcdApi {
    const client = new EtcdApi(this.addressOf(id));
    this.#clients.push(client);
    return client;
  }

  leader(): Promise<ServerStatus> {
    return this.deployment.leader(3);
  }

  /** Returns a new client of a server that does not lead. */
  async follower(): Promise<EtcdApi> {
    return this.client(ETCD === undefined ? ((await this.leader()).id + 1) % 3 : 0);
  }

  async close(): Promise<void> {
    for (const client of this.#clients) client.close();
    await this.#deployment?.close();
  }
}
