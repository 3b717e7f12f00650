/** The calls that a load can consist of. */
import { defined } from "../../src/base/assert.ts";
import { services, type RpcDefinition, type ServiceName } from "../../src/net/wire/definition.ts";
import type { GenericResponse, KeyValue, WireConsistency, WireReply } from "../../src/net/wire/wire.ts";

/** The arguments of one call. No other call has the same ids. */
export interface Turn {
  readonly key: Buffer;
  readonly value: Buffer;
  readonly clientId: number;
  readonly requestId: number;
}

export interface Target {
  /** "host:port". */
  readonly address: string;
  /** "/package.Service/Method". */
  readonly path: string;
  readonly write: (turn: Turn) => Buffer;
  /** Returns why the response is an error; null: the call succeeded. */
  readonly read: (bytes: Buffer) => string | null;
}

function unaryTarget<Response>(
  address: string,
  rpc: RpcDefinition,
  request: (turn: Turn) => object,
  errorOf: (response: Response) => string | null,
): Target {
  return {
    address,
    path: rpc.path,
    write: (turn) => rpc.requestSerialize(request(turn)),
    read: (bytes) => errorOf(rpc.responseDeserialize(bytes) as Response),
  };
}

/** Returns puts at the port of the leader. */
export function serverPuts(address: string): Target {
  return unaryTarget(
    address,
    rpcOf("KeyValueStore", "Put"),
    (turn) => turn,
    ({ success, error }: GenericResponse) => (success ? null : error),
  );
}

/** Returns puts through the frontend. */
export function frontendPuts(address: string): Target {
  return unaryTarget(
    address,
    rpcOf("FrontEnd", "Put"),
    (turn) => turn,
    ({ error }: WireReply) => error || null,
  );
}

/** Returns gets of existing keys at one server. */
export function serverGets(address: string, consistency: WireConsistency): Target {
  return unaryTarget(
    address,
    rpcOf("KeyValueStore", "Get"),
    ({ key }) => ({ arg: key, consistency }),
    ({ code, error, found }: KeyValue) => (code === "OK" ? missingKeyError(found) : error),
  );
}

/** Returns the error of a get that found no key. */
function missingKeyError(found: boolean): string | null {
  return found ? null : "the key does not exist";
}

function rpcOf(service: ServiceName, name: string): RpcDefinition {
  return defined(services[service][name], `no RPC ${service}.${name}`);
}
