/** Opens the ports and assigns the services to them, as the last stage of a start. */
import { throttledConnectionLogger } from "../base/observability/connection-log.ts";
import type { RpcServer } from "../api/rpc-server.ts";
import { httpService } from "../api/http/http-service.ts";
import { memberHealthSource, collectServerHealth } from "../api/http/member-health.ts";
import { EMPTY_SITE_ALLOWLIST } from "../api/http/other-sites.ts";
import type { Engine } from "./engine.ts";
import type { MemberFiles } from "./files.ts";
import type { ApiComponents } from "./services.ts";
import type { MemberComponents, ClientPort } from "./options.ts";
import type { ListeningPort, ListeningPorts } from "./open-ports.ts";
import { clientPortGuard, peerPortGuard } from "./access/member-guard.ts";
import type { PortGuard } from "../auth/guard.ts";
import { RPC } from "../net/methods.ts";
import { assert } from "../base/assert.ts";
import { reflectionService } from "../api/reflection.ts";
import { serveUnary } from "../api/calls/pipeline.ts";
import { formatAddress } from "../base/config/peers.ts";
import type { Logger } from "../base/observability/logger.ts";
import { isSocketPath } from "../net/grpc/tcp-socket.ts";

const GRPC_ONLY_MESSAGE = "this port serves only gRPC: see --listen-client-http-urls\n";

type ServedPortOptions = ClientPort & { readonly guard: PortGuard };

interface ServedPort {
  readonly server: RpcServer;
  readonly portOptions: ServedPortOptions;
  readonly listener: ListeningPort;
  readonly isForClients: boolean;
}

export class MemberRpcServers {
  /** The RPC server on the peer port. */
  readonly peerServer: RpcServer;
  readonly #listeningPorts: ListeningPorts;
  readonly #servedPorts: ServedPort[] = [];
  /** The port number on which each server listens. It differs from the configured number if that is 0. */
  readonly #portNumbers = new Map<RpcServer, number>();

  constructor(process: MemberComponents, files: MemberFiles, engine: Engine, services: ApiComponents) {
    const { peerListenOptions, clientPorts } = process.options;
    const { authGuard, callQueue, keyValueHandlers, frontEndServices, etcd } = services;
    const onRefused = throttledConnectionLogger(process.log, "connection refused");
    this.#listeningPorts = process.listeningPorts;
    const add = (at: ServedPortOptions, kind: "peer" | "client", position: number): RpcServer => {
      const isForClients = kind === "client";
      const open = this.#listeningPorts.getOrCreatePort(kind, position);
      const server: RpcServer = open.newServer({
        ...at,
        maxRequestBytes: process.options.requestLimits.maxBytes,
        http:
          at.serves === "grpc"
            ? () => new Response(GRPC_ONLY_MESSAGE, { status: 404 })
            : httpService({
                ...httpOptions(process, files, engine, services, at),
                serveGrpc: (connection) => server.serve(connection),
              }),
        gate: services.rateLimitingService.gate,
        access: etcd.access,
        machine: engine.machine,
        isForClients,
        onClientRefused: onRefused,
        onConnectionDropped: throttledConnectionLogger(process.log, "connection closed"),
        onCallStarted: (path, call) => process.metrics.calls.begin(path, call),
      });
      this.#servedPorts.push({ server, portOptions: at, listener: open, isForClients });
      if (at.serves === "metrics") return server;
      server.addService("KeyValueStore", keyValueHandlers);
      server.addService("FrontEnd", frontEndServices.handlersOfFrontEndService);
      server.addService("Journal", frontEndServices.handlersOfJournalService);
      server.addService("Load", frontEndServices.handlersOfLoadService);
      server.addService("Backup", frontEndServices.handlersOfBackupService);
      server.addMethods([
        frontEndServices.listMethod,
        ...etcd.methods,
        ...reflectionService("member", callQueue),
      ]);
      server.addMethods([
        serveUnary(
          { queue: callQueue },
          RPC.KeyValueStore.ReportRates,
          services.rateLimitingService.handleRateLimitUsageReport,
        ),
      ]);
      return server;
    };
    const addPeerPort = (at: Pick<ClientPort, "hosts" | "port" | "tls">, position: number): RpcServer =>
      add({ ...at, serves: "all", guard: peerPortGuard(authGuard, process, at.tls) }, "peer", position);
    this.peerServer = addPeerPort(peerListenOptions, 0);
    assert(
      this.peerServer.pathsWithoutHandler().length === 0,
      `no handler serves ${this.peerServer.pathsWithoutHandler().join(", ")}`,
    );
    for (const [position, at] of (peerListenOptions.additionalPorts ?? []).entries())
      addPeerPort(at, 1 + position);
    for (const [position, at] of clientPorts.entries())
      add({ ...at, guard: clientPortGuard(authGuard, at) }, "client", position);
  }

  /** Starts serving on all ports, reusing any that were opened earlier in the start. Rejects with RaftKvError "io" on failure. */
  async open(): Promise<void> {
    for (const { server, portOptions, listener } of this.#servedPorts)
      this.#portNumbers.set(server, await listener.serve(server, portOptions, "starting"));
  }

  get peerPort(): number | undefined {
    return this.#portNumbers.get(this.peerServer);
  }

  /** Logs the address of each port with etcd's exact messages, because other programs search the log for them. */
  logListeningAddresses(log: Logger): void {
    for (const { server, portOptions, isForClients } of this.#servedPorts) {
      const [host = ""] = portOptions.hosts;
      const address = isSocketPath(host)
        ? host
        : formatAddress({ host, port: this.#portNumbers.get(server) ?? portOptions.port });
      const how = portOptions.tls === null ? "insecurely; this is strongly discouraged!" : "securely";
      const traffic = isForClients ? `client traffic ${how}` : "peer traffic";
      log.info(`serving ${portOptions.serves === "metrics" ? "metrics" : traffic}`, { address });
    }
  }

  /** Resumes the calls that were queued during the start, and lets the in-flight calls on all ports finish. */
  async drain(roundTripMs?: number): Promise<void> {
    this.#listeningPorts.releaseQueuedCalls();
    await Promise.all(this.#servedPorts.map(({ server }) => server.drain(roundTripMs)));
  }

  disconnectClients(why: string): void {
    for (const { server } of this.#servedPorts) server.disconnectClients(why);
  }

  /** Drains only the client ports. Other members and health checks can still connect. */
  async drainClients(): Promise<void> {
    const forClients = this.#servedPorts.filter(
      ({ isForClients, portOptions }) => isForClients && portOptions.serves !== "metrics",
    );
    await Promise.all(forClients.map(({ server }) => server.drain()));
  }

  async close(): Promise<void> {
    await this.#listeningPorts.close();
  }
}

function httpOptions(
  { options, metrics, certificateMonitor, system, clientRefusals, fsyncMonitor, incidents }: MemberComponents,
  { identity }: MemberFiles,
  { node, machine, capacity }: Engine,
  { etcd }: ApiComponents,
  { hosts, tls, serves }: ServedPortOptions,
): Omit<Parameters<typeof httpService>[0], "serveGrpc"> {
  return {
    version: options.releaseVersion,
    listenHosts: hosts,
    portRequiresTls: tls?.allowsPlain === false,
    // As in etcd, the host whitelist does not apply to a metrics port.
    siteAllowlist: serves === "metrics" ? EMPTY_SITE_ALLOWLIST : options.siteAllowlist,
    ...clientRefusals.wrapHealthSource(
      memberHealthSource(node, () => collectServerHealth(node, machine, capacity), system.clock),
    ),
    metrics: () => [
      ...metrics.collect(node, machine, capacity, etcd, identity),
      ...certificateMonitor.metrics(),
      ...fsyncMonitor.metrics(),
      ...incidents.metrics(),
    ],
    servesJson: options.servesJson,
    webPageHandler: serves === "metrics" ? undefined : options.webPageHandler,
  };
}
