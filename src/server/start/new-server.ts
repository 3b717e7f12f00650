import type { Authenticator } from "../../auth/identity.ts";
import { RaftKvError } from "../../base/errors.ts";
import { connectionLog } from "../../base/observability/connection-log.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { services, type ServiceName } from "../../net/wire/definition.ts";
import { Guard, NO_USERS, type Authority } from "../../auth/guard.ts";
import { RpcServer, type Handlers } from "../../api/rpc-server.ts";
import type { TlsPorts } from "../../net/tls.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";
import type { Addresses } from "../../client/addresses.ts";
import { httpService } from "../../api/http/http-service.ts";
import { NO_SITES } from "../../api/http/other-sites.ts";
import { NO_LEADER } from "../../client/problems.ts";
import { gauge } from "../../base/observability/metrics.ts";
import type { ClientPort, ServerOptions } from "../options.ts";
import { LONG_IDS_VERSION, reportedVersion } from "../../engine/kv/cluster-version.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";
import type { System } from "../system.ts";
import { clientPortGuard, guardRules, type PortPolicy } from "../port-guard.ts";
import { makeDirectoryDurably } from "../../engine/storage/fs/durable-files.ts";
import { removeFile } from "../../engine/storage/fs/removal.ts";
import { serverFiles } from "../../engine/storage/server-files.ts";
import { pathsWhere } from "../../net/methods.ts";
import { STARTING_REASON } from "../../client/server-clients.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";

/** A server whose files do not exist yet. */
export interface NewServer extends TlsPorts {
  readonly system: System;
  readonly fs: FileSystem;
  readonly stateDirectory: string;
  /** Absolute. */
  readonly secretPath: string;
  readonly id: MemberId;
  readonly addresses: Addresses;
  readonly authenticator: Authenticator;
  /** Where it will listen. */
  readonly hosts: readonly string[];
  readonly port: number;
  /** Decides who may call while the port is held. Absent: there are no users. */
  readonly authority?: Authority;
  /** For the calls that are answered meanwhile. */
  readonly options?: PortPolicy & Pick<ServerOptions, "clientPorts" | "sites" | "version" | "autoRejoins">;
}

/**
 * Runs `create` while listening on the server's port. This proves that an earlier process of the server has ended, and
 * keeps another one from starting. Rejects with RaftKvError "io" if the port is in use. Calls without a handler are
 * refused with "unavailable", so that a frontend which still takes this server for the leader looks for another one.
 * All ports answer health checks: the server is alive, and not ready. `whyWaiting` completes "server 1 …" for `raftkv status`.
 */
export async function holdingPort<T>(
  newServer: NewServer,
  create: () => Promise<T>,
  handlers: Partial<Handlers<"KeyValueStore">> = {},
  whyWaiting: () => string = () => "is being created: its log tells what it waits for",
): Promise<T> {
  const { id, hosts, port, tls, authenticator, options, system } = newServer;
  const refuse = async (): Promise<never> => {
    throw new RaftKvError("unavailable", `server ${id} is being created`);
  };
  const refusals = (service: ServiceName) =>
    Object.fromEntries(Object.keys(services[service]).map((name) => [name, refuse]));
  const log = system.createLogger("server", String(id));
  const etcdPaths = [...pathsWhere(({ isNative }) => !isNative)];
  const rpcServers: RpcServer[] = [];
  const guard = new Guard({
    ...guardRules(newServer, options ?? { isOpen: false, trustsClients: false }),
    authenticator,
    authority: () => newServer.authority ?? NO_USERS,
    onRefused: connectionLog(log, "call refused"),
  });
  const newRpcServer = (at: Omit<ClientPort, "port">, speaksLast: boolean): RpcServer => {
    const server: RpcServer = new RpcServer({
      transport: system.newGrpcServer,
      queue: system.newTurnQueue(),
      tls: at.tls,
      speaksLast,
      http: httpService({
        version: options?.version ?? "",
        hosts: at.hosts,
        isEncrypted: at.tls?.allowsPlain === false,
        sites: (at.serves !== "metrics" ? options?.sites : null) ?? NO_SITES,
        problems: () => [NO_LEADER],
        isBehind: () => true,
        metrics: () => [gauge("etcd_server_has_leader", "Whether this server knows a leader.", false)],
        serve: (connection) => server.serve(connection),
      }),
      onRefused: connectionLog(log, "connection refused"),
      onDropped: connectionLog(log, "connection closed"),
      guard: clientPortGuard(guard, at),
    });
    if (at.serves !== "metrics") {
      server.addMethods(etcdPaths.map((path) => [path, refuseWithoutLeader]));
      server.add("FrontEnd", {
        ...(refusals("FrontEnd") as unknown as Handlers<"FrontEnd">),
        Status: async () => ({ code: "UNAVAILABLE", error: `server ${id} ${whyWaiting()}` }),
      });
    }
    rpcServers.push(server);
    return server;
  };
  const rpcServer: RpcServer = newRpcServer(
    { hosts, tls, serves: "all", trustsServerCertificates: true },
    false,
  );
  rpcServer.add("KeyValueStore", {
    ...refusals("KeyValueStore"),
    Claim: async () => ({}),
    Status: () => Promise.reject(new GrpcError(STATUS.unavailable, whyWaiting(), [], STARTING_REASON)),
    ...handlers,
  } as Handlers<"KeyValueStore">);
  await rpcServer.listen(hosts, port);
  try {
    // As at etcd, clients of gRPC go on waiting for these ports, or use another member.
    for (const each of (options?.clientPorts ?? []).filter(({ serves }) => serves !== "grpc"))
      await newRpcServer(each, true).listen(each.hosts, each.port);
    return await create();
  } finally {
    await Promise.all(rpcServers.map((server) => server.close()));
  }
}

/** Rejects if the server cannot write. That must be known before the other members count on its new files. */
export async function checkDisk({ fs, stateDirectory, id }: NewServer): Promise<void> {
  const { stateFileTemporary } = serverFiles(stateDirectory, id);
  await makeDirectoryDurably(fs, stateDirectory);
  // After a power loss during a rename, the name may still belong to the state file.
  await removeFile(fs, stateFileTemporary, "noData");
  await fs.writeFile(stateFileTemporary, Buffer.alloc(4096));
  await fs.syncFile(stateFileTemporary);
  await removeFile(fs, stateFileTemporary, "noData");
}

/**
 * Returns whether a server has long member ids, or can have them once it is created. If one of the first members runs an earlier
 * release, all use small ids, so that their answers agree.
 */
export function usesLongIds({ clusterId, longIds, supportedVersion }: ServerStatus): boolean {
  return clusterId === "" ? reportedVersion(supportedVersion) >= LONG_IDS_VERSION : Boolean(longIds);
}

/** Clients of etcd try again after this error. After UNIMPLEMENTED they would give up. */
function refuseWithoutLeader(): never {
  throw etcdError("no leader");
}
