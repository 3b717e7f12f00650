/**
 * A real etcd and its standby. `make test-long` tries each story with one version at most, and `make soak
 * ARGS=conformance/standby` with all.
 *
 * The stories follow and take over etcd 3.4.23, 3.5.21, 3.6.5 and 3.7.4: with users, mutual TLS, load balancers,
 * restarts and rolling upgrades. The sample of `make test-long` uses 3.4 and 3.7. `realEtcd("3.4")` unpacks the package
 * of Debian 12, and the others are built from their Go modules. `make differ ARGS=-follow` adds random calls and
 * faults.
 */
import { join } from "node:path";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { hasErrorName } from "../../../src/client/core/classify.ts";
import { typedRpc } from "../../../src/client/commands/typed-rpc.ts";
import { RPCS } from "../../../src/client/core/rpcs.ts";
import { STATUS_RPC, USER_LIST_RPC, type UnaryRpcClient } from "../../../src/standby/rpc/calls.ts";
import { ClusterLink } from "../../../src/standby/rpc/link.ts";
import { Deployment } from "../../harness/deployment.ts";
import { dialerWith } from "../../harness/issued-certificates.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { EXECUTABLE, realEtcd, type EtcdVersion } from "../../harness/programs.ts";
import { waitFor, withPauses } from "../../harness/waiting.ts";
import { forward } from "../balancer.ts";
import { untilSaid } from "../releases/pair.ts";

export const AUTH = "etcdserverpb.Auth";
export const ETCD_FLAGS = ["--bcrypt-cost=4"];
/** The ports from that of this member on are free for balancers. */
const FIRST_BALANCER = 4;

export function inSoak<Case>(all: Case[], otherwise: Case[] = []): Case[] {
  return process.env["RAFTKV_ALL_ETCDS"] ? all : otherwise;
}

export function versions(...inCi: EtcdVersion[]): EtcdVersion[] {
  return inSoak(["3.4", "3.5", "3.6", "3.7"], inCi);
}

export class FollowedEtcd implements AsyncDisposable {
  readonly source: Deployment;
  readonly standby: Deployment;
  /** The argument SOURCE, and the flags for it. */
  urls: string;
  flags: readonly string[];
  /** NAME=VALUE, for the commands. */
  variables: readonly string[] = [];
  #members: readonly number[] = [0];
  #commands = 0;

  private constructor(source: Deployment, standby: Deployment) {
    this.source = source;
    this.standby = standby;
    this.urls = source.clientUrl(0);
    this.flags = source.options.tls
      ? ["--source-tls", join(source.directory, "root")]
      : ["--source-user", "root:root"];
  }

  static async create(version: EtcdVersion, tls: boolean = false): Promise<FollowedEtcd> {
    const source = await Deployment.create({ style: "etcd", program: await realEtcd(version), tls });
    return new FollowedEtcd(source, await Deployment.create({ style: "etcd" }));
  }

  /** Starts both clusters, and gives the source the key "first". */
  async start(members: readonly number[] = [0], flags: readonly string[] = []): Promise<void> {
    this.#members = members;
    this.urls = members.map((n) => this.source.clientUrl(n)).join();
    await Promise.all([
      this.source.bootstrap(members, { flags: [...ETCD_FLAGS, ...flags] }),
      this.standby.start(0),
    ]);
    await waitFor("the first key", () => put(this.source, "first"));
  }

  /** Lets SOURCE name a balancer in front of each member. */
  balance(passes: Parameters<typeof forward>[2]): Disposable {
    const { source } = this;
    const balancers = new DisposableStack();
    for (const n of this.#members)
      balancers.use(forward(source.clientAddress(FIRST_BALANCER + n), source.clientAddress(n), passes));
    this.urls = this.#members.map((n) => source.clientUrl(FIRST_BALANCER + n)).join();
    return balancers;
  }

  /** Adds root, and alice without a role. */
  async enableUsers(): Promise<void> {
    const root = clientOf(this.source);
    for (const name of ["root", "alice"]) await addUser(this.source, name);
    await root.call(typedRpc(AUTH, "RoleAdd"), { name: "root" });
    await root.call(typedRpc(AUTH, "UserGrantRole"), { user: "root", role: "root" });
    await root.call(typedRpc(AUTH, "AuthEnable"), {});
  }

  argumentsOf(verb: string): readonly string[] {
    const source = verb === "status" ? [] : [this.urls, ...this.flags];
    const standby =
      verb === "fence" ? [] : ["--address", this.standby.clientAddress(0), "--user", "root:root"];
    return ["follow", verb, ...source, ...standby];
  }

  follow(verb: string, ...flags: readonly string[]): LoggedProcess {
    const command = ["env", ...this.variables, EXECUTABLE, ...this.argumentsOf(verb), ...flags];
    return this.standby.spawn(`command-${this.#commands++}`, command);
  }

  /** Resolves to the first agent, when it has proven both sides equal. */
  async startAgent(...flags: readonly string[]): Promise<LoggedProcess> {
    const agent = this.follow("run", ...flags);
    await untilSaid(agent, "the standby equals the source");
    return agent;
  }

  /** Resolves when a new takeover waits for the source to stop. */
  async seal(): Promise<LoggedProcess> {
    const takeover = this.follow("takeover", "--yes");
    await untilSaid(takeover, "still accepts connections");
    return takeover;
  }

  confirmStop(): LoggedProcess {
    return this.follow("takeover", "--yes", "--stopped", this.#members.map((n) => `m${n}`).join());
  }

  async untilKey(key: string): Promise<void> {
    const request = { key: Buffer.from(key), serializable: true };
    await poll(
      `the key ${key}`,
      async () => (await clientOf(this.standby).call(RPCS.range, request)).count > 0,
    );
  }

  async untilUser(name: string): Promise<void> {
    await poll(`the user ${name}`, async () =>
      (await clientOf(this.standby).call(USER_LIST_RPC, {})).users.includes(name),
    );
  }

  async logIndex(): Promise<number> {
    return Number((await clientOf(this.source).call(STATUS_RPC, {})).raftIndex);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.source.close(), this.standby.close()]);
  }
}

/** Slower than `waitFor`, because each attempt connects and logs in. */
export const poll = withPauses(200);

/** Connects to member 0. A user's password is its name. */
export function linkTo(cluster: Deployment, name: string = "root"): ClusterLink {
  const dialer = cluster.options.tls ? dialerWith(join(cluster.directory, name)) : ANONYMOUS_PLAINTEXT_DIALER;
  const logins = async () => [{ name, password: name }];
  return new ClusterLink(
    { name: "source", addresses: [], dialer, loadAccounts: logins },
    cluster.clientAddress(0),
  );
}

/**
 * Connects for each call, so it outlives restarts. Just after a change of its users, etcd 3.5 can deny even root for
 * about 100 ms, so root's calls to that version are repeated while they are denied.
 */
export function clientOf(cluster: Deployment, name: string = "root"): UnaryRpcClient {
  const mayDenyRoot = name === "root" && cluster.options.program?.includes("/etcd-3.5.") === true;
  return {
    async call(method, request) {
      for (let retriesLeft = mayDenyRoot ? 50 : 0; ; retriesLeft--) {
        using link = linkTo(cluster, name);
        try {
          return await link.call(method, request, 30_000);
        } catch (error) {
          if (retriesLeft === 0 || !hasErrorName(error, "denied")) throw error;
          await Bun.sleep(100);
        }
      }
    },
  };
}

export function put(cluster: Deployment, key: string, lease: number = 0): Promise<unknown> {
  return clientOf(cluster).call(RPCS.put, { key: Buffer.from(key), value: Buffer.from(key), lease });
}

export function addUser(cluster: Deployment, name: string): Promise<unknown> {
  return clientOf(cluster).call(typedRpc(AUTH, "UserAdd"), { name, password: name });
}
