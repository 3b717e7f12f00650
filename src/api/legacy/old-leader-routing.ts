/**
 * Routes requests during a rolling upgrade from release 0.1, whose leader lacks the Forward and AskLeader RPCs. This
 * adapter acts only at cluster version 1. It remembers the client call behind each routed request. If the leader runs
 * 0.1, it sends that client's request to the leader instead of a Forward or AskLeader message.
 */
import type { RemoteOrInternalCall } from "../../auth/rights.ts";
import { FIRST_CLUSTER_VERSION } from "../../engine/kv/cluster-version.ts";
import { decodeCommand, encodeCommand } from "../../engine/kv/commands/command-codec.ts";
import type { Command, RetryIds } from "../../engine/kv/commands/command.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import { RetryIdAllocator, formatCallIds } from "../../routing/writes/call-ids.ts";
import type {
  ForwardRequest,
  ForwardReply,
  LeaderLink,
  LeaderOnlyRequest,
  ReplyToLeaderOnlyRequest,
  NoReplyCause,
} from "../../routing/writes/leader-link.ts";
import type { WriteOutcome, WriteCaller } from "../../routing/writes/pending-writes.ts";
import { createRouting, type Routing } from "../../routing/writes/routing.ts";
import type { RoutingDependencies } from "../../routing/writes/write-routing.ts";
import type { LegacyLeaderGrpcClient, LegacyLeaderReply } from "./old-leader.ts";

type LegacyLeaderClient = Pick<LegacyLeaderGrpcClient, "write" | "call" | "close">;

/** Connects to a leader of release 0.1. Returns null if `id` is not a member. */
type LegacyLeaderConnector = (id: MemberId) => LegacyLeaderClient | null;

interface InFlightWrite {
  readonly command: Command;
  readonly retryIds: RetryIds;
  readonly writer: WriteCaller;
  refusal: GrpcError | null;
  isApplied: boolean;
}

const SUCCESS_REPLY_FIELDS = { refusal: null, rightsIndex: 0, committedPosition: null } as const;

/**
 * Creates write routing that also works with a leader of release 0.1. If such a leader refuses a write, the write
 * rejects with its GrpcError.
 */
export function createLegacyCompatibleRouting(
  parts: RoutingDependencies,
  connect: LegacyLeaderConnector,
): Routing {
  const link = new LegacyLeaderLink(parts, connect);
  const { writeRouting, leaderOnlyRequestRouting, forwardHandler } = createRouting({ ...parts, link });
  const { node } = parts;
  return {
    forwardHandler,
    writeRouting: {
      write: (command, writer) =>
        node.clusterVersion > FIRST_CLUSTER_VERSION
          ? writeRouting.write(command, writer)
          : link.write(writeRouting, command, writer),
    },
    leaderOnlyRequestRouting: {
      askLeader(topic, body, asker) {
        if (node.clusterVersion === FIRST_CLUSTER_VERSION && asker.caller !== undefined)
          link.callerByRequestBody.set(body, asker.caller);
        return leaderOnlyRequestRouting.askLeader(topic, body, asker);
      },
    },
  };
}

class LegacyLeaderLink implements LeaderLink {
  /** The original caller of each leader request, keyed by the request's body. */
  readonly callerByRequestBody = new WeakMap<Buffer, RemoteOrInternalCall>();
  readonly #dependencies: RoutingDependencies;
  readonly #connect: LegacyLeaderConnector;
  readonly #retryIdAllocator: RetryIdAllocator;
  /** The in-flight writes, keyed by their formatted retry ids. */
  readonly #inFlightWrites = new Map<string, InFlightWrite>();
  #detectedLegacyLeader: { readonly term: Term; readonly leader: LegacyLeaderClient } | null = null;

  constructor(parts: RoutingDependencies, connect: LegacyLeaderConnector) {
    this.#dependencies = parts;
    this.#connect = connect;
    // Normal routing already numbers its writes under `routerId`, so this allocator needs another id to avoid
    // duplicates. `routerId` is random, so `routerId + 1` is just as unlikely to collide with another process's id.
    this.#retryIdAllocator = new RetryIdAllocator(parts.routerId + 1);
  }

  /**
   * Assigns retry ids to a write, and routes it. The write is remembered under these ids, so that the `forward()`
   * method can find its original caller.
   */
  async write(writes: Routing["writeRouting"], command: Command, writer: WriteCaller): Promise<WriteOutcome> {
    const ids = command.routed ?? this.#retryIdAllocator.next();
    const key = formatCallIds(ids);
    const noted: InFlightWrite = { command, retryIds: ids, writer, refusal: null, isApplied: false };
    this.#inFlightWrites.set(key, noted);
    const outcome = await writes.write(decodeCommand(encodeCommand(command, ids)), {
      ...writer,
      hasPermission: () => noted.refusal === null && writer.hasPermission(),
    });
    noted.isApplied = outcome.kind === "done";
    this.#retryIdAllocator.markFinished(ids);
    if (this.#inFlightWrites.get(key) === noted) this.#inFlightWrites.delete(key);
    if (outcome.kind === "denied" && noted.refusal !== null) throw noted.refusal;
    return outcome;
  }

  forward(to: MemberId, request: ForwardRequest, settle: (reply: ForwardReply | NoReplyCause) => void): void {
    const old = this.#legacyLeaderClient;
    if (old === null)
      this.#dependencies.link.forward(to, request, this.#withLegacyLeaderDetection(to, settle));
    else void this.#forwardToLegacyLeader(old, request.commands).then(settle);
  }

  askLeader(
    to: MemberId,
    leaderRequest: LeaderOnlyRequest,
    settle: (reply: ReplyToLeaderOnlyRequest | NoReplyCause) => void,
  ): void {
    const old = this.#legacyLeaderClient;
    const caller = old === null ? undefined : this.callerByRequestBody.get(leaderRequest.body);
    if (old === null || caller === undefined)
      return this.#dependencies.link.askLeader(
        to,
        leaderRequest,
        this.#withLegacyLeaderDetection(to, settle),
      );
    void old
      .call(caller, [leaderRequest.topic, leaderRequest.body], leaderRequest.timeoutMs)
      .then((answer) => settle(typeof answer === "string" ? answer : { ...SUCCESS_REPLY_FIELDS, answer }));
  }

  close(): void {
    this.#detectedLegacyLeader?.leader.close();
    this.#detectedLegacyLeader = null;
    this.#dependencies.link.close();
  }

  /**
   * Wraps the reply callback `settle` to detect a leader of release 0.1, which answers Forward and AskLeader with
   * UNIMPLEMENTED. The routing layer retries after a pause. On that retry, this adapter replaces Forward or AskLeader
   * with an ordinary client request.
   */
  #withLegacyLeaderDetection<R>(
    to: MemberId,
    settle: (reply: R | NoReplyCause) => void,
  ): (reply: R | NoReplyCause) => void {
    const { node } = this.#dependencies;
    if (node.clusterVersion > FIRST_CLUSTER_VERSION) return settle;
    return (reply) => {
      const { currentTerm: term, leaderId } = node.status();
      const isNews = reply === "unimplemented" && to === leaderId && this.#legacyLeaderClient === null;
      const leader = isNews ? this.#connect(to) : null;
      if (leader !== null) this.#detectedLegacyLeader = { term, leader };
      settle(reply);
    };
  }

  get #legacyLeaderClient(): LegacyLeaderClient | null {
    if (
      this.#detectedLegacyLeader !== null &&
      this.#detectedLegacyLeader.term !== this.#dependencies.node.status().currentTerm
    ) {
      this.#detectedLegacyLeader.leader.close();
      this.#detectedLegacyLeader = null;
    }
    return this.#detectedLegacyLeader?.leader ?? null;
  }

  async #forwardToLegacyLeader(
    old: LegacyLeaderClient,
    commands: readonly Buffer[],
  ): Promise<ForwardReply | NoReplyCause> {
    const writes = commands.map((bytes) => {
      const { routed } = decodeCommand(bytes);
      return routed === null ? undefined : this.#inFlightWrites.get(formatCallIds(routed));
    });
    const replies = await Promise.all(writes.map((write) => this.#sendWrite(old, write)));
    // A leader of release 0.1 returns no log index to wait for. Use a linearizable read instead, to wait until this
    // member has applied the committed writes and answered their callers.
    if (replies.some((reply) => typeof reply !== "string"))
      await this.#dependencies.node.awaitLinearizableRead();
    const open = replies.filter((_, at) => writes[at]?.isApplied !== true);
    if (open.length === 0) return { ...SUCCESS_REPLY_FIELDS, accepted: commands.length };
    // One reply covers the whole batch, so if any write's outcome is unknown, all are reported as unknown.
    return open.some((reply) => reply === "lost" || Buffer.isBuffer(reply)) ? "lost" : "unseen";
  }

  async #sendWrite(old: LegacyLeaderClient, write: InFlightWrite | undefined): Promise<LegacyLeaderReply> {
    if (write?.writer.caller === undefined) return "unseen";
    const timeoutMs = Math.max(1, Math.ceil(write.writer.deadlineMs - this.#dependencies.clock.nowMs()));
    const reply = await old.write(write.writer.caller, write.command, write.retryIds, timeoutMs);
    if (reply instanceof GrpcError) write.refusal = reply;
    return reply;
  }
}
