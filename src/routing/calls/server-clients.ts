import type { Member, MemberId } from "../../engine/raft/entry.ts";
import type { Dialer } from "../../net/dialer.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { MemberStatus, ServerStatus } from "../../net/wire/wire.ts";
import type { Cluster } from "./cluster.ts";
import { raftKvErrorOrRethrow, RaftKvError } from "../../base/errors.ts";
import { GrpcError } from "../../net/grpc/status.ts";

/** The error reason with which a starting member rejects Status. The error's message says what the member is waiting for. */
export const MEMBER_STARTING_ERROR_REASON = "starting";
/** Replaces `MEMBER_STARTING_ERROR_REASON` while a starting member reads a copy of its files. */
export const MEMBER_READING_COPY_ERROR_REASON = "readingCopy";

/** Returns what a starting member is waiting for, from its Status error. Returns null for any other error. */
export function startupWaitReason({ cause }: RaftKvError): string | null {
  if (!(cause instanceof GrpcError)) return null;
  const isStarting = [MEMBER_STARTING_ERROR_REASON, MEMBER_READING_COPY_ERROR_REASON].includes(cause.reason);
  return isStarting ? cause.message : null;
}

/** Returns whether a member has rejected Status because it is reading a copy of its files. */
export function isReadingCopyNotice({ cause }: RaftKvError): boolean {
  return cause instanceof GrpcError && cause.reason === MEMBER_READING_COPY_ERROR_REASON;
}

export type MemberRpcClient = RpcClient<"KeyValueStore">;

/** The result of a Status call to one server. `status` is null if the expected server did not respond in time. */
export interface StatusAnswer {
  readonly id: MemberId;
  readonly status: ServerStatus | null;
  readonly failureDetails?: Pick<MemberStatus, "waitsFor" | "otherServer" | "failure">;
}

/** A client for one address of a server. */
export interface ServerConnection {
  readonly id: MemberId;
  readonly client: MemberRpcClient;
}

/** Connections to the servers of one cluster. */
export class MemberRpcClients {
  readonly #clusterId: string;
  readonly #dialer: Dialer;
  #connections: readonly ServerConnection[] = [];

  constructor({ clusterId, members }: Cluster, dialer: Dialer) {
    this.#dialer = dialer;
    this.#clusterId = clusterId;
    this.setServers(members);
  }

  /** One connection for each address of each server. */
  get connections(): readonly ServerConnection[] {
    return this.#connections;
  }

  get ids(): readonly MemberId[] {
    return [...new Set(this.#connections.map(({ id }) => id))];
  }

  /**
   * Connects to these servers and disconnects from all others, whose outstanding calls still get their answers. A
   * server may be listed with several addresses; calls go to the first.
   */
  setServers(servers: readonly Pick<Member, "id" | "address">[]): void {
    const before = this.#connections;
    this.#connections = servers.map(({ id, address }) => {
      const same = before.find((other) => other.id === id && other.client.address === address);
      const dialer = this.#dialer.withExpectedMember({ clusterId: this.#clusterId, id });
      return same ?? { id, client: new RpcClient("KeyValueStore", address, dialer) };
    });
    const kept = new Set(this.#connections);
    for (const connection of before) if (!kept.has(connection)) connection.client.close();
  }

  /** Returns the RPC client for a server, or null if the id is unknown. */
  clientForMember(id: MemberId): MemberRpcClient | null {
    return this.#connections.find((connection) => connection.id === id)?.client ?? null;
  }

  /** Asks a server for its status. Resolves to null if it does not answer in time or is not the expected server. */
  async status(id: MemberId, timeoutMs: number): Promise<ServerStatus | null> {
    return (await this.fetchStatusOrFailure(id, timeoutMs)).status;
  }

  /** Asks a server for its status. If that fails, `failureDetails` describes what was found at the server's address. */
  async fetchStatusOrFailure(id: MemberId, timeoutMs: number, maxTimeoutMs?: number): Promise<StatusAnswer> {
    const answer = await this.clientForMember(id)
      ?.call("Status", {}, timeoutMs, maxTimeoutMs)
      .catch(raftKvErrorOrRethrow);
    if (answer === undefined) return { id, status: null };
    if (answer instanceof RaftKvError) {
      const waitsFor = startupWaitReason(answer);
      return {
        id,
        status: null,
        failureDetails: waitsFor !== null ? { waitsFor } : this.#connectionFailureDetails(id),
      };
    }
    if (this.isExpectedServer(id, answer)) return { id, status: answer };
    if (answer.waitingAt !== undefined) {
      const files = answer.role === "waiting" ? "has no files" : "cannot use its files";
      return {
        id,
        status: null,
        failureDetails: { waitsFor: `${files}, and its log says what it waits for` },
      };
    }
    const instead =
      answer.clusterId === ""
        ? { waitsFor: "has no files, and waits to create a new cluster. Its log says how to bring it back" }
        : { otherServer: `server ${answer.id} of cluster ${answer.clusterId}` };
    return { id, status: null, failureDetails: instead };
  }

  #connectionFailureDetails(id: MemberId): NonNullable<StatusAnswer["failureDetails"]> {
    const failure = this.#dialer.network.peers.getByAddress(
      this.clientForMember(id)?.address ?? "",
    )?.lastDialFailure;
    if (!failure) return {};
    const { cause, detail, actualMember } = failure;
    const isStranger = actualMember !== undefined && actualMember.clusterId !== this.#clusterId;
    const other = isStranger && {
      otherServer: `server ${actualMember.id} of cluster ${actualMember.clusterId}`,
    };
    return { failure: { id, cause, detail }, ...other };
  }

  /** Asks all servers for their status. */
  fetchAllStatuses(timeoutMs: number): Promise<readonly StatusAnswer[]> {
    return Promise.all(this.ids.map(async (id) => ({ id, status: await this.status(id, timeoutMs) })));
  }

  /**
   * Returns whether the status comes from server `id` of this cluster. A different server may be listening at the same
   * address.
   */
  isExpectedServer(id: MemberId, status: ServerStatus): boolean {
    return status.id === id && status.clusterId === this.#clusterId;
  }

  /** Refuses new calls, and closes each connection once its in-flight calls have ended. */
  close(): void {
    for (const { client } of this.#connections) client.close();
  }
}
