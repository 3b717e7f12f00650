/** Sends a client's request to a leader of release 0.1 through the client API, with the client's credentials. */
import type { RaftKvError } from "../../base/errors.ts";
import { bytesTag, MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { Authenticator } from "../../auth/identity.ts";
import type { RemoteOrInternalCall } from "../../auth/rights.ts";
import { hasErrorName } from "../../client/core/classify.ts";
import { classifyPutReply } from "../../routing/calls/attempt-outcome.ts";
import type { Command, RetryIds } from "../../engine/kv/commands/command.ts";
import { encodeWrite } from "../../engine/kv/commands/write-codec.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { RESPONSE_HEADER_FIELD } from "../../engine/kv/txn/etcd-fields.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { sendUnaryRequest } from "../../net/grpc/client/unary-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { GenericResponse } from "../../net/wire/wire.ts";
import { formatCallIds, FORWARDED_RETRY_IDS_HEADER } from "../../routing/writes/call-ids.ts";
import type { NoReplyCause } from "../../routing/writes/leader-link.ts";
import { encodeCommandAsEtcdRequest, type EtcdPathAndRequest } from "./old-requests.ts";
import { METHODS } from "../../net/methods.ts";

/**
 * The result of a call to a 0.1 leader: the response without its header, the leader's error, or the reason why no reply
 * arrived.
 */
export type LegacyLeaderReply = Buffer | GrpcError | NoReplyCause;

/** Metadata that marks a call as forwarded, so that the receiving member does not forward it again. */
const FORWARDED_HEADER = "raftkv-passed";

/**
 * Statuses that leave a write's outcome unknown. Release 0.1 returns UNAVAILABLE ("leader changed") for a write that
 * may still commit.
 */
const UNKNOWN_OUTCOME_STATUSES: ReadonlySet<number> = new Set([
  STATUS.unavailable,
  STATUS.deadlineExceeded,
  STATUS.cancelled,
]);

/**
 * Returns a function that connects to a leader of release 0.1, given its member id. The function returns null for an
 * unknown id.
 */
export function createLegacyLeaderConnector(
  authenticator: Authenticator,
  addressOf: (id: MemberId) => string | null,
): (id: MemberId) => LegacyLeaderGrpcClient | null {
  return (id) => {
    const address = addressOf(id);
    return address === null ? null : new LegacyLeaderGrpcClient(authenticator, address);
  };
}

export class LegacyLeaderGrpcClient {
  readonly #authenticator: Authenticator;
  readonly #address: string;
  readonly #etcdClient: GrpcClient;
  readonly #nativeClient: RpcClient<"KeyValueStore">;

  constructor(authenticator: Authenticator, address: string) {
    this.#authenticator = authenticator;
    this.#address = address;
    this.#etcdClient = authenticator.dialer.newClient(address, { maxMessageBytes: Infinity });
    this.#nativeClient = new RpcClient("KeyValueStore", address, authenticator.dialer);
  }

  /**
   * Sends a write through the same API that the client used, either etcd's or RaftKV's own, because the two APIs have
   * different limits.
   */
  async write(
    caller: RemoteOrInternalCall,
    command: Command,
    ids: RetryIds,
    timeoutMs: number,
  ): Promise<LegacyLeaderReply> {
    if (METHODS.get(caller.header(":path") ?? "")?.isNative === true)
      return this.#sendNativePut(caller, command, ids, timeoutMs);
    const request = encodeCommandAsEtcdRequest(command);
    if (request === null) return "unseen";
    return this.call(caller, request, timeoutMs, [[FORWARDED_RETRY_IDS_HEADER, formatCallIds(ids)]]);
  }

  call(
    caller: RemoteOrInternalCall,
    [path, request]: EtcdPathAndRequest,
    timeoutMs: number,
    more: Metadata = [],
  ): Promise<LegacyLeaderReply> {
    const metadata: Metadata = [[FORWARDED_HEADER, "1"], ...more, ...this.#credentialsOf(caller)];
    return new Promise((resolve) => {
      sendUnaryRequest(
        this.#etcdClient,
        path,
        frameMessage(request),
        { timeoutMs, metadata },
        (answer, { error, isUnprocessed }) => {
          if (answer !== null) resolve(withoutHeader(answer));
          else if (isUnprocessed || hasErrorName(error, "notLeader")) resolve("unseen");
          else resolve(error === null || UNKNOWN_OUTCOME_STATUSES.has(error.status) ? "lost" : error);
        },
      );
    });
  }

  /** Closes the connections. In-flight calls still settle. */
  close(): void {
    this.#etcdClient.close();
    this.#nativeClient.close();
  }

  #sendNativePut(
    caller: RemoteOrInternalCall,
    command: Command,
    routed: RetryIds,
    timeoutMs: number,
  ): Promise<LegacyLeaderReply> {
    const { routerId, routerCall, pending: routerPending } = routed;
    const ids = { ...command.request, routerId, routerCall, routerPending };
    const credentials = this.#credentialsOf(caller);
    return new Promise((resolve) => {
      const done = (result: GenericResponse | RaftKvError): void => resolve(toLegacyLeaderReply(result));
      if (command.kind === "put") {
        const request = {
          key: Buffer.from(command.key, "latin1"),
          value: Buffer.from(command.value, "latin1"),
          ...ids,
        };
        this.#nativeClient.send("Put", request, timeoutMs, done, credentials);
      } else if (command.kind === "putMany") {
        const request = { writes: command.writes.map(encodeWrite), ...ids };
        this.#nativeClient.send("PutMany", request, timeoutMs, done, credentials);
      } else resolve("unseen");
    });
  }

  #credentialsOf(caller: RemoteOrInternalCall): Metadata {
    const { connection } = caller;
    if (connection === null) return this.#authenticator.privilegedDialer.credentials(this.#address);
    return this.#authenticator.forwardingCredentialsOf({ connection, header: (name) => caller.header(name) })(
      this.#address,
    );
  }
}

function toLegacyLeaderReply(result: GenericResponse | RaftKvError): LegacyLeaderReply {
  const outcome = classifyPutReply(result);
  if (outcome.kind === "unserved") return outcome.mayHaveTakenEffect ? "lost" : "unseen";
  const { code, error = "" } = outcome.reply;
  if (code === "OVERLOADED") return "unseen";
  return code === "OK" ? Buffer.alloc(0) : new GrpcError(STATUS.failedPrecondition, error);
}

function withoutHeader(response: Buffer): Buffer {
  const cursor = new MessageCursor(response);
  if (cursor.nextTag() !== bytesTag(RESPONSE_HEADER_FIELD)) return response;
  cursor.readMessage();
  return response.subarray(cursor.offset);
}
