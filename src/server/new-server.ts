import { RaftKvError } from "../base/errors.ts";
import { connectionLog } from "../base/observability/connection-log.ts";
import { createLogger } from "../base/observability/logger.ts";
import type { ServerId } from "../engine/raft/entry.ts";
import { services, type ServiceName } from "../net/wire/definition.ts";
import { Guard, NO_USERS } from "../auth/guard.ts";
import { CALLS } from "../auth/call-rights.ts";
import { RpcServer, type Handlers } from "../api/rpc-server.ts";
import { acceptsOnlyCertificates } from "../net/tls.ts";
import type { FileSystem } from "../engine/storage/file-system.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";
import type { Addresses } from "../api/raft/addresses.ts";

/** A server whose files do not exist yet. */
export interface NewServer {
  readonly fs: FileSystem;
  readonly stateDirectory: string;
  /** Absolute. */
  readonly secretPath: string;
  readonly id: ServerId;
  readonly addresses: Addresses;
  /** Where it will listen. */
  readonly hosts: readonly string[];
  readonly port: number;
}

/**
 * Runs `create` while listening on the server's port. This proves that an earlier process of the server has ended, and
 * keeps another one from starting. Rejects with RaftKvError "io" if the port is in use. Calls without a handler are
 * refused with "unavailable", so that a frontend which still takes this server for the leader looks for another one.
 */
export async function holdingPort<T>(
  { id, hosts, port }: NewServer,
  create: () => Promise<T>,
  handlers: Partial<Handlers<"KeyValueStore">> = {},
): Promise<T> {
  const refuse = async (): Promise<never> => {
    throw new RaftKvError("unavailable", `server ${id} is being created`);
  };
  const refusals = (service: ServiceName) =>
    Object.fromEntries(Object.keys(services[service]).map((name) => [name, refuse]));
  const log = createLogger("server", String(id));
  const rpcServer = new RpcServer({
    onRefused: connectionLog(log, "connection refused"),
    onDropped: connectionLog(log, "connection closed"),
    guard: new Guard({ isEncrypted: acceptsOnlyCertificates(), authority: () => NO_USERS }),
  });
  rpcServer.add("KeyValueStore", { ...refusals("KeyValueStore"), ...handlers } as Handlers<"KeyValueStore">);
  rpcServer.add("FrontEnd", refusals("FrontEnd") as unknown as Handlers<"FrontEnd">);
  const etcdPaths = [...CALLS.keys()].filter((path) => !path.startsWith("/raft."));
  rpcServer.addMethods(etcdPaths.map((path) => [path, refuseWithoutLeader]));
  await rpcServer.listen(hosts, port);
  try {
    return await create();
  } finally {
    await rpcServer.close();
  }
}

/** Clients of etcd try again after this error. After UNIMPLEMENTED they would give up. */
function refuseWithoutLeader(): never {
  throw etcdError("no leader");
}
