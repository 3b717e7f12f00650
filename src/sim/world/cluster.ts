import type { MemberId } from "../../engine/raft/entry.ts";
import { InvariantCheckers } from "../checks/checks.ts";
import type { SimEnvironment } from "../environment.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { SimFrontend } from "./frontend.ts";
import { addressOfServer, SimNetwork } from "./network.ts";
import { OPERATOR_HOST } from "./os/address-plan.ts";
import type { HostProcess } from "./os/host-process.ts";
import { simulatedAuthenticator } from "./os/system.ts";
import { SimServer, type ServerHooks } from "./server.ts";
import { OperationHistory } from "../linearizability/history.ts";

/** The simulated cluster, which is shared by the simulated clients, operators and fault injectors. */
export interface SimCluster extends SimEnvironment {
  readonly network: SimNetwork;
  /** All servers, indexed by id: the initial members, then the spares. */
  readonly servers: readonly [SimServer, ...SimServer[]];
  readonly frontends: readonly [SimFrontend, ...SimFrontend[]];
  /** The process of the operator, and of the clients that need no address of their own. */
  readonly clientProcess: HostProcess;
  /** The connection to each member and frontend that those clients share for their unary calls. */
  readonly sharedConnections: Map<object, GrpcClient>;
  /** The metadata that proves the cluster's secret. Changes to users and roles cannot lock out a client that sends it. */
  readonly rootCredentials: Metadata;
  /** The clients' operations on single keys, for the linearizability check. */
  readonly history: OperationHistory;
  readonly checks: InvariantCheckers;
  /** The limits on the revision history that each server keeps. Injected faults change these limits during a run. */
  readonly historyLimits: { revisions: number; bytes: number };
  readonly spaceLimits: { quotaBytes: number | null; maxIndexBytes: number | null };
}

/** Creates the network, the servers, and the data files of the initial members. It does not start the servers. */
export function createCluster(environment: SimEnvironment, hooks: ServerHooks): SimCluster {
  const { timeline, settings, random, faultCounter } = environment;
  const members = range(settings.servers).map((id) => ({ id, address: addressOfServer(id), voter: true }));
  const { retryWindow, leaseSpeed } = settings;
  const checks = new InvariantCheckers({
    timeline,
    initialConfiguration: members,
    maxCallsInRetryWindow: retryWindow,
    leaseClockSpeedup: leaseSpeed,
    firstVersion: settings.firstVersion,
  });
  const history = { ...settings.history };
  const space = { quotaBytes: null, maxIndexBytes: null };
  const config = { history, retention: settings.retention, space };
  const servers = new Map<MemberId, SimServer>();
  const network = new SimNetwork(environment, settings.network);
  const newServer = (id: MemberId): SimServer => {
    const clockRate = 1 + (settings.clockDrift * random.int(-100, 100)) / 100;
    if (clockRate !== 1) faultCounter.increment("clockDrift");
    const server = new SimServer(id, clockRate, {
      ...environment,
      ...hooks,
      network,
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
  const newFrontend = (id: number): SimFrontend => new SimFrontend(id, network.tcp);
  const clientProcess = network.tcp.startProcess(OPERATOR_HOST);
  const root = simulatedAuthenticator(clientProcess);
  return {
    ...environment,
    network,
    checks,
    historyLimits: history,
    spaceLimits: space,
    servers: [first, ...others],
    frontends: [newFrontend(0), ...range(settings.frontends).slice(1).map(newFrontend)],
    history: new OperationHistory(),
    clientProcess,
    sharedConnections: new Map(),
    rootCredentials: root.privilegedDialer.credentials(""),
  };
}

/** Returns the numbers from 0 to `count` - 1. */
export function range(count: number): readonly number[] {
  return Array.from({ length: count }, (_, i) => i);
}
