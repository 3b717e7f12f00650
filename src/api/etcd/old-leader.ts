/** During a rolling upgrade, a leader of 08cada9 gets the requests of clients as they are: it knows no other way. */
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { credentialsOf, serverCredentials } from "../../auth/identity.ts";
import type { RoutedCall } from "../../engine/kv/commands/command.ts";
import type { ServerId } from "../../engine/raft/entry.ts";
import type { Credentials } from "../../net/credentials.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { STATUS, type GrpcError } from "../../net/grpc/status.ts";
import { callUnary } from "../../net/grpc/server/unary-call.ts";
import { newGrpcClient } from "../../net/tls.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";
import { formatCallIds, ROUTED_CALL } from "../../routing/call-ids.ts";
import type { Caller } from "../../auth/rights.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";

/** Keeps the receiver from passing the call on again. */
const PASSED = "raftkv-passed";
const TIMEOUT_MS = 7000;

const NOT_LEADER = etcdError("not leader");

/** 08cada9 says "leader changed" of a write that may still commit (C7). */
const DOUBTFUL: ReadonlySet<number> = new Set([
  STATUS.unavailable,
  STATUS.deadlineExceeded,
  STATUS.cancelled,
]);

export class OldLeader {
  readonly #addressOf: (id: ServerId) => string | null;
  readonly #clients = new Map<string, GrpcClient>();

  constructor(addressOf: (id: ServerId) => string | null) {
    this.#addressOf = addressOf;
  }

  /** Resolves to the response without its header, to the leader's error, or to what is known of a call without an answer. */
  pass(
    call: Caller & Pick<ServerCall, "remainingMs">,
    leaderId: ServerId,
    path: string,
    request: Buffer,
    ids: RoutedCall | null,
  ): Promise<Buffer | GrpcError | "unseen" | "lost"> {
    const address = this.#addressOf(leaderId);
    if (address === null) return Promise.resolve("unseen");
    const metadata: Metadata = [
      [PASSED, "1"],
      ...(ids === null ? [] : [[ROUTED_CALL, formatCallIds(ids)] as const]),
      ...credentialsFor(call)(address),
    ];
    const options = { timeoutMs: Math.min(TIMEOUT_MS, call.remainingMs ?? TIMEOUT_MS), metadata };
    return new Promise((resolve) => {
      callUnary(
        this.#clientOf(address),
        path,
        frameMessage(request),
        options,
        (answer, { error, isUnseen }) => {
          if (answer !== null) resolve(withoutHeader(answer));
          else if (isUnseen || error?.message === NOT_LEADER.message) resolve("unseen");
          else resolve(error === null || DOUBTFUL.has(error.status) ? "lost" : error);
        },
      );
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

function withoutHeader(response: Buffer): Buffer {
  const cursor = new MessageCursor(response);
  if (cursor.nextTag() !== bytesTag(1)) return response;
  cursor.message();
  return response.subarray(cursor.at);
}
