/** Carries the core's requests and replies to the other servers, and theirs to the core. */
import type { Batch } from "../raft/batch.ts";
import type { Configuration } from "../raft/configuration.ts";
import type { ServerId } from "../raft/entry.ts";
import type { Reply, Request } from "../raft/message.ts";
import type { Raft, RaftStatus } from "../raft/raft.ts";
import type { LeaderFitness } from "./checks/leader-fitness.ts";
import type { TimeOfDay } from "./checks/time-of-day.ts";
import type { NodeContext } from "./node-parts.ts";
import { asCoreReply, asPeerReply, type PeerReply } from "./peer-message.ts";
import { PendingRpcs } from "./pending-rpcs.ts";
import { SnapshotSender } from "./snapshots/snapshot-sender.ts";
import type { DiskAdmission } from "./upkeep/disk-admission.ts";

/** Gives the core an input, unless the node has halted. */
type Input = (feed: (raft: Raft) => void) => void;

export class Messenger {
  readonly #node: NodeContext;
  readonly #input: Input;
  readonly #fitness: LeaderFitness;
  readonly #admission: DiskAdmission;
  readonly #time: TimeOfDay;
  readonly #rpcs: PendingRpcs;
  readonly #snapshotSender: SnapshotSender;
  /** The configuration that the transport uses. */
  #configuration: Configuration | null = null;

  constructor(
    node: NodeContext,
    fitness: LeaderFitness,
    admission: DiskAdmission,
    time: TimeOfDay,
    input: Input,
  ) {
    this.#time = time;
    this.#admission = admission;
    this.#fitness = fitness;
    this.#node = node;
    this.#input = input;
    this.#rpcs = new PendingRpcs(node.limits.maxPendingRpcs);
    this.#snapshotSender = new SnapshotSender(node);
  }

  /** Resolves to the core's reply to another server. Rejects with RaftKvError "overloaded". */
  handle(request: Request): Promise<PeerReply> {
    return this.#rpcs
      .askBounded((rpc) => this.#input((raft) => raft.handleRequest(rpc, request)))
      .then(asPeerReply);
  }

  /** Resolves to the core's reply, however many requests wait. */
  ask(request: Request): Promise<Reply> {
    return this.#rpcs.ask((rpc) => this.#input((raft) => raft.handleRequest(rpc, request)));
  }

  /** Passes the members of the latest configuration to the transport. */
  updatePeers({ id, configuration }: RaftStatus): void {
    if (configuration !== this.#configuration) {
      this.#configuration = configuration;
      this.#node.transport.setPeers(configuration.filter((member) => member.id !== id));
    }
  }

  send({ requests, replies }: Batch): void {
    for (const { to, request } of requests) {
      const settle = (reply: PeerReply | Reply | null): void => this.#settled(to, request, reply);
      if (request.kind === "installSnapshot") this.#snapshotSender.send(to, request, settle);
      else this.#node.transport.send(to, request, settle);
    }
    for (const { rpc, reply } of replies)
      this.#rpcs.answer(rpc, this.#time.addTo(this.#withRoom(this.#fitness.withReport(reply))));
  }

  /** Resolves when no snapshot is being sent any more. */
  stop(): Promise<void> {
    return this.#snapshotSender.stop();
  }

  #withRoom(reply: Reply): Reply {
    const { isTight, roomBytes } = this.#node.diskSpace;
    return isTight && reply.kind === "appendEntriesReply" ? { ...reply, roomBytes } : reply;
  }

  #settled(to: ServerId, request: Request, reply: PeerReply | Reply | null): void {
    if (reply?.kind === "appendEntriesReply") this.#admission.reported(to, reply.roomBytes ?? Infinity);
    if (reply?.kind === "appendEntriesReply" || reply?.kind === "requestVoteReply")
      this.#time.reported(to, reply.timeOfDayMs);
    const isHeartbeat = request.kind === "appendEntries" && request.entries.length === 0;
    if (isHeartbeat && reply?.kind === "appendEntriesReply") this.#fitness.heartbeatAnswered(to, reply);
    this.#input((raft) =>
      reply === null ? raft.handleLost(to, request) : raft.handleReply(to, request, asCoreReply(reply)),
    );
  }
}
