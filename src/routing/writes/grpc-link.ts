/**
 * Implements LeaderLink over the RPCs Forward and AskLeader. Also converts their messages to and from the wire format,
 * for both the follower and the leader.
 */
import { RaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { PeerClients, PeerTransport } from "../../net/peer-transport.ts";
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

/** Returns a random nonzero id that distinguishes this process's retry ids from those of other processes. */
export function newRouterId(): number {
  return 1 + crypto.getRandomValues(Buffer.alloc(6)).readUIntBE(0, 6);
}

/**
 * Uses the transport's connections, which are open before a member becomes the leader. Writes take the one for entries,
 * so that a lease renewal does not wait behind a large write.
 */
export class GrpcLeaderLink implements LeaderLink {
  readonly #clusterId: string;
  readonly #transport: Pick<PeerTransport, "clientsOfLeader" | "reconnect">;

  constructor(clusterId: string, transport: Pick<PeerTransport, "clientsOfLeader" | "reconnect">) {
    this.#clusterId = clusterId;
    this.#transport = transport;
  }

  forward(to: MemberId, request: ForwardRequest, settle: (reply: ForwardReply | NoReplyCause) => void): void {
    const peer = this.#transport.clientsOfLeader(to);
    if (peer === null) return void Promise.resolve("unseen" as const).then(settle);
    const { checkedIndex, from } = request;
    const commands: RepeatedFieldWriter = (out, number) => {
      for (let at = request.commands.length - 1; at >= 0; at--)
        out.writeField(number, request.commands[at] as Buffer);
    };
    peer.clientForLogEntries.send(
      "Forward",
      { commands, checkedIndex, from, clusterId: this.#clusterId, to },
      FORWARD_TIMEOUT_MS,
      (reply) => {
        settle(
          reply instanceof RaftKvError
            ? this.#classifySendError(to, peer, reply)
            : leaderReplyFromWire(reply),
        );
      },
    );
  }

  askLeader(
    to: MemberId,
    request: LeaderOnlyRequest,
    settle: (reply: ReplyToLeaderOnlyRequest | NoReplyCause) => void,
  ): void {
    const peer = this.#transport.clientsOfLeader(to);
    if (peer === null) return void Promise.resolve("unseen" as const).then(settle);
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
    peer.clientForControlMessages.send("AskLeader", args, timeoutMs, (reply) => {
      settle(
        reply instanceof RaftKvError ? this.#classifySendError(to, peer, reply) : leaderReplyFromWire(reply),
      );
    });
  }

  #classifySendError(to: MemberId, peer: PeerClients, { code }: RaftKvError): NoReplyCause {
    if (code === "permissionDenied") this.#transport.reconnect(to, peer);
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
