import type { GrpcClient } from "../../net/grpc/client.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import type { ServerCall } from "../../net/grpc/server-call.ts";
import { STATUS, type GrpcError } from "../../net/grpc/status.ts";
import { callUnary } from "../../net/grpc/unary-call.ts";
import type { ServerId } from "../../engine/raft/entry.ts";
import { credentialsOf, serverCredentials } from "../../auth/identity.ts";
import type { Credentials } from "../../net/credentials.ts";
import { newGrpcClient } from "../../net/tls.ts";
import type { Caller as Origin } from "../../auth/rights.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";

/** Metadata of a call that a frontend sends: its ids, "routerId/routerCall/pending". */
export const ROUTED_CALL = "raftkv-call";

/** Marks a call that a server has passed on, so that it is not passed on again. */
const PASSED = "raftkv-passed";
const TIMEOUT_MS = 7000;

const LEADER_CHANGED = etcdError("leader changed");
const NOT_LEADER = etcdError("not leader");
/** The leader may have done what the client wants, or may still do it. */
export const CONNECTION_LOST = etcdError("request timed out, possibly due to connection lost");

/** What a call to the leader takes from the client's. */
export type Caller = Origin & Pick<ServerCall, "remainingMs">;

/** Passes calls on to the leader as they are. */
export class LeaderCalls {
  readonly #addressOf: (id: ServerId) => string | null;
  readonly #clients = new Map<string, GrpcClient>();

  constructor(addressOf: (id: ServerId) => string | null) {
    this.#addressOf = addressOf;
  }

  /**
   * Resolves to the response; null if nothing was done, and the call can be passed again. Rejects with the leader's error, or
   * with CONNECTION_LOST. `leader` is null if it is not known.
   */
  pass(call: Caller, leader: ServerId | null, path: string, request: Buffer): Promise<Buffer | null> {
    // The server that has passed the call on may know by now who leads.
    if (call.header(PASSED) !== null) return Promise.reject(NOT_LEADER);
    const address = leader === null ? null : this.#addressOf(leader);
    if (address === null) return Promise.resolve(null);
    const write = call.header(ROUTED_CALL);
    const metadata: Metadata = [
      [PASSED, "1"],
      ...(write === null ? [] : [[ROUTED_CALL, write] as const]),
      ...credentialsFor(call)(address),
    ];
    const options = { timeoutMs: Math.min(TIMEOUT_MS, call.remainingMs ?? TIMEOUT_MS), metadata };
    const message = frameMessage(request);
    return new Promise((resolve, reject) => {
      callUnary(this.#clientOf(address), path, message, options, (answer, { error, isUnseen }) => {
        if (answer !== null || isUnseen || error?.message === NOT_LEADER.message) resolve(answer);
        else reject(error === null || isOfConnection(error) ? CONNECTION_LOST : relayed(error));
      });
    });
  }

  close(): void {
    for (const client of this.#clients.values()) client.close();
  }

  #clientOf(address: string): GrpcClient {
    let client = this.#clients.get(address);
    if (client === undefined) {
      client = newGrpcClient(address, { maxMessageBytes: Infinity });
      this.#clients.set(address, client);
    }
    return client;
  }
}

function credentialsFor(caller: Caller): Credentials {
  const { connection } = caller;
  if (connection === null) return serverCredentials;
  return credentialsOf({ connection, header: (name) => caller.header(name) });
}

/** Leaders of earlier releases say "leader changed" of a write that may still commit, and clients would send it again (C7). */
function relayed(error: GrpcError): GrpcError {
  const isOpen = error.message === LEADER_CHANGED.message || error.status === STATUS.deadlineExceeded;
  return isOpen ? etcdError("request timed out") : error;
}

/** Errors of servers have texts of etcd. */
function isOfConnection({ status, message }: GrpcError): boolean {
  return status === STATUS.unavailable && !message.startsWith("etcdserver: ");
}
