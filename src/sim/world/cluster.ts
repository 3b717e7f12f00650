import { initialConfiguration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { InvariantCheckers } from "../checks/checks.ts";
import type { SimEnvironment } from "../environment.ts";
import { initialClusterVersionOption } from "../settings.ts";
import { SimNetwork } from "./network.ts";
import { SimServer, type ServerHooks } from "./server.ts";
import { serverIdFromHost } from "./file-recovery.ts";
import { RpcNetwork } from "./rpc/rpc-network.ts";

/** The simulated cluster, which is shared by the simulated clients, operators and fault injectors. */
export interface SimCluster extends SimEnvironment {
  readonly network: SimNetwork;
  /** All servers, indexed by id: the initial members, then the spares. */
  readonly servers: readonly [SimServer, ...SimServer[]];
  readonly checks: InvariantCheckers;
  /** The limits on the revision history that each server keeps. Injected faults change these limits during a run. */
  readonly historyLimits: { revisions: number; bytes: number };
  readonly spaceLimits: { quotaBytes: number | null };
}

/** Creates the network, the servers, and the data files of the initial members. It does not start the servers. */
export function createCluster(environment: SimEnvironment, hooks: ServerHooks): SimCluster {
  const { timeline, settings, random, faultCounter } = environment;
  const members = initialConfiguration(range(settings.servers));
  const { retryWindow, leaseSpeed } = settings;
  const checks = new InvariantCheckers({
    timeline,
    initialConfiguration: members,
    maxCallsInRetryWindow: retryWindow,
    leaseClockSpeedup: leaseSpeed,
    ...initialClusterVersionOption(settings),
  });
  const history = { ...settings.history };
  const space = { quotaBytes: null, maxIndexBytes: null };
  const config = { history, retention: settings.retention, space };
  const servers = new Map<MemberId, SimServer>();
  const network = new SimNetwork(environment, settings.network, (id) => {
    const server = servers.get(id);
    return server === undefined || server.node === null ? null : server;
  });
  const rpc = new RpcNetwork(environment, (from, to) => {
    const [a, b] = [serverIdFromHost(from), serverIdFromHost(to)];
    return !network.isLinkUp(a, b) || !network.isLinkUp(b, a);
  });
  const newServer = (id: MemberId): SimServer => {
    const clockRate = 1 + (settings.clockDrift * random.int(-100, 100)) / 100;
    if (clockRate !== 1) faultCounter.increment("clockDrift");
    const server = new SimServer(id, clockRate, {
      ...environment,
      ...hooks,
      network,
      rpcNetwork: rpc,
      checks,
      config,
    });
    servers.set(id, server);
    return server;
  };
  const first = newServer(0);
  const others = range(settings.servers + settings.spares)
    .slice(1)
    .map(newServer);
  for (const { id } of members) servers.get(id)?.createBootstrapFiles(members);
  return {
    ...environment,
    network,
    checks,
    historyLimits: history,
    spaceLimits: space,
    servers: [first, ...others],
  };
}

/** Returns the numbers from 0 to `count` - 1. */
export function range(count: number): readonly number[] {
  return Array.from({ length: count }, (_, i) => i);
}
