/**
 * Implements LeaderLink over the RPCs Forward and AskLeader. Also converts their messages to and from the wire format,
 * for both the follower and the leader.
 */
import { RaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { Dialer } from "../../net/dialer.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { LinkObserver } from "../../net/peer-transport.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { AskLeaderArgs, RepeatedFieldWriter, WireLeaderReply } from "../../net/wire/wire.ts";
import type {
  ForwardRequest,
  ForwardReply,
  LeaderLink,
  LeaderRefusal,
  LeaderOnlyRequest,
  ReplyToLeaderOnlyRequest,
  NoReplyCause,
} from "./leader-link.ts";

/**
 * The time without progress after which forwarded commands are resent. It is long, because resending would add load to
 * a leader that is merely busy. After a leader change, commands are resent at once.
 */
const FORWARD_TIMEOUT_MS = 5000;

const RECOGNIZED_REFUSAL_REASONS: readonly LeaderRefusal[] = [
  "notLeader",
  "behind",
  "overloaded",
  "diskFull",
  "diskStalled",
];

type Client = RpcClient<"KeyValueStore">;

/** Two connections to the leader, so that a lease renewal does not wait behind a large write. */
interface LeaderConnections {
  readonly leaderId: MemberId;
  readonly clientForWrites: Client;
  readonly clientForLeaderOnlyRequests: Client;
}

/** Returns a random nonzero id that distinguishes this process's retry ids from those of other processes. */
export function newRouterId(): number {
  return 1 + crypto.getRandomValues(Buffer.alloc(6)).readUIntBE(0, 6);
}

export class GrpcLeaderLink implements LeaderLink {
  readonly #clusterId: string;
  readonly #addressOf: (id: MemberId) => string | null;
  readonly #connect: (address: string, id: MemberId) => LeaderConnections;
  /** The connections to the most recently known leader. */
  #clients: LeaderConnections | null = null;

  /** `addressOf` returns a member's "host:port", or null if the id is not a member. */
  constructor(
    clusterId: string,
    addressOf: (id: MemberId) => string | null,
    dialer: Dialer,
    observer?: LinkObserver,
  ) {
    this.#clusterId = clusterId;
    this.#addressOf = addressOf;
    this.#connect = (address, id) => ({
      leaderId: id,
      clientForWrites: new RpcClient(
        "KeyValueStore",
        address,
        dialer.withExpectedMember({ clusterId, id }),
        observer?.trafficOf(id),
        {
          pace: { onSlowLink: (bytesPerSecond) => observer?.onSlowLink(id, bytesPerSecond) },
        },
      ),
      clientForLeaderOnlyRequests: new RpcClient(
        "KeyValueStore",
        address,
        dialer.withExpectedMember({ clusterId, id }),
        observer?.trafficOf(id),
      ),
    });
  }

  forward(to: MemberId, request: ForwardRequest, settle: (reply: ForwardReply | NoReplyCause) => void): void {
    const client = this.#getOrConnect(to)?.clientForWrites;
    if (client === undefined) return void Promise.resolve("unseen" as const).then(settle);
    const { checkedIndex, from } = request;
    const commands: RepeatedFieldWriter = (out, number) => {
      for (let at = request.commands.length - 1; at >= 0; at--)
        out.writeField(number, request.commands[at] as Buffer);
    };
    client.send(
      "Forward",
      { commands, checkedIndex, from, clusterId: this.#clusterId, to },
      FORWARD_TIMEOUT_MS,
      (reply) => {
        settle(
          reply instanceof RaftKvError ? this.#classifySendError(client, reply) : leaderReplyFromWire(reply),
        );
      },
    );
  }

  askLeader(
    to: MemberId,
    request: LeaderOnlyRequest,
    settle: (reply: ReplyToLeaderOnlyRequest | NoReplyCause) => void,
  ): void {
    const client = this.#getOrConnect(to)?.clientForLeaderOnlyRequests;
    if (client === undefined) return void Promise.resolve("unseen" as const).then(settle);
    const { topic, body, checkedIndex, timeoutMs, asker, author = "" } = request;
    const [askerId, askerTerm] = [asker?.id ?? 0, asker?.term ?? 0];
    const args = {
      topic,
      body,
      checkedIndex,
      timeoutMs,
      author,
      askerId,
      askerTerm,
      clusterId: this.#clusterId,
      to,
    };
    client.send("AskLeader", args, timeoutMs, (reply) => {
      settle(
        reply instanceof RaftKvError ? this.#classifySendError(client, reply) : leaderReplyFromWire(reply),
      );
    });
  }

  /** Closes the connections gracefully: calls in flight still complete. */
  close(): void {
    this.#clients?.clientForWrites.close();
    this.#clients?.clientForLeaderOnlyRequests.close();
    this.#clients = null;
  }

  #getOrConnect(id: MemberId): LeaderConnections | null {
    const address = this.#addressOf(id);
    if (id !== this.#clients?.leaderId || address !== this.#clients.clientForWrites.address) this.close();
    if (address !== null) this.#clients ??= this.#connect(address, id);
    return this.#clients;
  }

  #classifySendError(client: Client, { code }: RaftKvError): NoReplyCause {
    // Reconnect after a denial, so that a new credential is created. A leader that has restarted rejects all
    // credentials from before its restart.
    const isCurrent =
      client === this.#clients?.clientForWrites || client === this.#clients?.clientForLeaderOnlyRequests;
    if (code === "permissionDenied" && isCurrent) this.close();
    return ["unavailable", "permissionDenied", "failedPrecondition"].includes(code) ? "unseen" : "lost";
  }
}

export function leaderOnlyRequestFromWire(args: AskLeaderArgs): LeaderOnlyRequest {
  const { topic, body, checkedIndex, timeoutMs, author, askerId: id, askerTerm: term } = args;
  return { topic, body, checkedIndex, timeoutMs, author, asker: term === 0 ? undefined : { id, term } };
}

export function leaderReplyToWire(reply: ForwardReply | ReplyToLeaderOnlyRequest): Partial<WireLeaderReply> {
  const { refusal, rightsIndex, committedPosition } = reply;
  const common = {
    refusal: refusal ?? "",
    rightsIndex,
    committedIndex: committedPosition?.index ?? 0,
    committedTerm: committedPosition?.term ?? 0,
    accepted: "accepted" in reply ? reply.accepted : 0,
  };
  if ("accepted" in reply)
    return reply.withheld === undefined ? common : { ...common, withheld: reply.withheld };
  const { answer } = reply;
  return answer instanceof GrpcError
    ? { ...common, status: answer.status, error: answer.message, reason: answer.reason }
    : { ...common, answer };
}

function leaderReplyFromWire(reply: WireLeaderReply): ForwardReply & ReplyToLeaderOnlyRequest {
  const { accepted, rightsIndex, committedIndex: index, committedTerm: term, status, error } = reply;
  const committed: LogPosition | null = index === 0 ? null : { index, term };
  // Treat an unknown refusal from a later release as "overloaded", which is retried.
  const refusal =
    reply.refusal === ""
      ? null
      : (RECOGNIZED_REFUSAL_REASONS.find((each) => each === reply.refusal) ?? "overloaded");
  const answer = status === STATUS.ok ? reply.answer : new GrpcError(status, error, [], reply.reason);
  const withheld = reply.withheld.length > 0 ? reply.withheld : undefined;
  return { accepted, withheld, refusal, rightsIndex, committedPosition: committed, answer };
}
