/**
 * Several Raft cores with their disks and the messages between them. The caller decides when a message is delivered,
 * when a write becomes durable, and when time passes. All safety checks run after every step.
 * The sender of an RPC sees exactly one outcome: a reply or a loss. The request may nevertheless arrive late, or twice.
 */
import { assert, requireDefined } from "../../base/assert.ts";
import type { ReadId, RpcId } from "../../engine/raft/batch.ts";
import {
  type Configuration,
  type ConfigurationChange,
  isSameConfiguration,
  findMemberById,
} from "../../engine/raft/configuration.ts";
import type { LogIndex, MemberId, Term } from "../../engine/raft/entry.ts";
import { hardStateAfterDiskLoss, hardStateOfJoiner } from "../../engine/raft/hard-state.ts";
import type { MembershipProposalResult } from "../../engine/raft/membership.ts";
import type { Reply, Request } from "../../engine/raft/message.ts";
import type { RaftOptions } from "../../engine/raft/options.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { Raft } from "../../engine/raft/raft.ts";
import type { LeaderTransferStartResult } from "../../engine/raft/transfer.ts";
import { type ServerSpec, ManualServer } from "./manual-server.ts";
import { Random } from "../../base/random.ts";
import { SafetyChecker } from "./safety-checker.ts";

interface RaftRpc {
  readonly from: MemberId;
  readonly to: MemberId;
  readonly request: Request;
  /** Whether the sender has stopped waiting: it has received the reply, learned that no reply will come, or crashed. */
  isSettled: boolean;
}

/** A message in flight: a request, or, if `reply` is set, the reply to it. */
export interface Message {
  readonly call: RaftRpc;
  readonly from: MemberId;
  readonly to: MemberId;
  readonly reply: Reply | null;
}

interface ClusterSpec {
  readonly size: number;
  readonly seed?: number;
  readonly options?: Partial<RaftOptions>;
  /** The initial log, term and vote of each server, indexed by server id. */
  readonly initialServerStates?: readonly Pick<ServerSpec, "base" | "log" | "term" | "votedFor">[];
}

export class ManualCluster {
  readonly servers: ManualServer[];
  readonly safetyChecker = new SafetyChecker();
  readonly random: Random;
  /** The messages in flight, oldest first. */
  inFlightMessages: Message[] = [];
  readonly #crashedIds = new Set<MemberId>();
  readonly #cutLinks = new Set<string>();
  /** The requests that each server has received and not answered yet. */
  readonly #unansweredCalls: Map<RpcId, RaftRpc>[];
  readonly #options: Partial<RaftOptions>;

  constructor({ size, seed = 1, options = {}, initialServerStates = [] }: ClusterSpec) {
    this.random = new Random(seed);
    const voters = Array.from({ length: size }, (_, id) => id);
    const randomInt = (min: number, max: number) => this.random.int(min, max);
    this.#options = { randomInt, ...options };
    this.servers = voters.map(
      (id) => new ManualServer({ id, voters, ...initialServerStates[id], options: this.#options }),
    );
    this.#unansweredCalls = voters.map(() => new Map());
  }

  get runningServers(): readonly ManualServer[] {
    return this.servers.filter(({ id }) => !this.#crashedIds.has(id));
  }

  get crashedServers(): readonly ManualServer[] {
    return this.servers.filter(({ id }) => this.#crashedIds.has(id));
  }

  /** The running leader with the highest term, or null. */
  get leader(): ManualServer | null {
    const leaders = this.runningServers.filter(({ status }) => status.role === "leader");
    return leaders.toSorted((a, b) => b.status.currentTerm - a.status.currentTerm)[0] ?? null;
  }

  server(id: MemberId): ManualServer {
    return requireDefined(this.servers[id], `server ${id}`);
  }

  /** Runs `action` on a server, collects the messages that the server sends, and runs the safety checks. */
  runOnServer<T>(id: MemberId, action: (server: ManualServer) => T): T {
    assert(!this.#crashedIds.has(id), `server ${id} is down`);
    const server = this.server(id);
    const result = action(server);
    for (const { to, request } of server.drainOutbox()) {
      const call = { from: id, to, request, isSettled: false };
      this.inFlightMessages.push({ call, from: id, to, reply: null });
    }
    for (const [rpc, reply] of server.sentReplies) {
      const call = this.#unansweredCallsReceivedBy(id).get(rpc);
      this.#unansweredCallsReceivedBy(id).delete(rpc);
      if (call !== undefined && !call.isSettled) {
        this.inFlightMessages.push({ call, from: id, to: call.from, reply });
      }
    }
    server.sentReplies.clear();
    this.safetyChecker.check(server, this.servers);
    return result;
  }

  #unansweredCallsReceivedBy(id: MemberId): Map<RpcId, RaftRpc> {
    return requireDefined(this.#unansweredCalls[id], `server ${id}`);
  }

  /** Delivers messages to one server in one turn. Messages on a cut link or to a crashed server are lost. */
  deliver(...messages: readonly Message[]): void {
    this.inFlightMessages = this.inFlightMessages.filter((message) => !messages.includes(message));
    const arriving = messages.filter((message) => this.#isDeliverable(message));
    const [to] = arriving.map((message) => message.to);
    if (to !== undefined) {
      this.runOnServer(to, (server) =>
        server.runTurn((raft) => {
          for (const message of arriving) this.#passToCore(server, raft, message);
        }),
      );
    }
    for (const message of messages) if (!arriving.includes(message)) this.reportCallLost(message.call);
  }

  #isDeliverable({ from, to }: Message): boolean {
    return !this.#crashedIds.has(to) && this.isLinkUp(from, to);
  }

  /** Returns whether the link works in this direction. */
  isLinkUp(from: MemberId, to: MemberId): boolean {
    return !this.#cutLinks.has(`${from}>${to}`);
  }

  #passToCore(server: ManualServer, raft: Raft, { call, reply }: Message): void {
    if (reply === null) {
      this.#unansweredCallsReceivedBy(server.id).set(
        server.passIncomingRequestToCore(raft, call.request),
        call,
      );
    } else if (!call.isSettled) {
      call.isSettled = true;
      raft.handleReply(call.to, call.request, reply);
    }
  }

  dropMessage(message: Message): void {
    this.inFlightMessages = this.inFlightMessages.filter((other) => other !== message);
    this.reportCallLost(message.call);
  }

  /** Puts a duplicate of a request in flight. The reply to the duplicate is ignored. */
  duplicateIfRequest(message: Message): void {
    if (message.reply !== null) return;
    this.inFlightMessages.push({ ...message, call: { ...message.call, isSettled: true } });
  }

  protected reportCallLost(call: RaftRpc): void {
    if (call.isSettled) return;
    call.isSettled = true;
    this.runOnServer(call.from, (server) => server.reportRequestLost(call.to, call.request));
  }

  tick(id: MemberId, ticks = 1): void {
    this.runOnServer(id, (server) => server.tick(ticks));
  }

  /** Proposes commands at server `id`. Returns false if one is not accepted. */
  propose(id: MemberId, ...commands: readonly string[]): boolean {
    return this.runOnServer(id, (server) => server.propose(...commands));
  }

  changeMembership(id: MemberId, change: ConfigurationChange): MembershipProposalResult {
    return this.runOnServer(id, (server) => server.changeMembership(change));
  }

  transferLeadership(id: MemberId, to: MemberId | null = null): LeaderTransferStartResult {
    return this.runOnServer(id, (server) => server.transferLeadership(to));
  }

  /** Starts a read that must see everything that any server has applied so far. See ManualServer.read. */
  startLinearizableRead(id: MemberId): ReadId | null {
    const floor = this.safetyChecker.committedEntries.length;
    return this.runOnServer(id, (server) => server.startLinearizableRead(floor));
  }

  persist(id: MemberId, count?: number): void {
    this.runOnServer(id, (server) => server.persist(count));
  }

  /** Takes a snapshot at `index` on server `id`, and discards its log up to `through`. */
  compact(id: MemberId, through: LogIndex, index?: LogIndex): boolean {
    return this.runOnServer(id, (server) => server.compact(through, index));
  }

  fillDisk(id: MemberId): void {
    this.runOnServer(id, (server) => server.fillDisk());
  }

  recoverFromFullDisk(id: MemberId): void {
    this.runOnServer(id, (server) => server.recoverFromFullDisk());
  }

  /**
   * Gives a crashed server an empty disk, and returns the log position that it must reach before it votes again. The
   * new disk gets the other members' configuration. Throws if their configurations differ, because a future leader
   * could then roll back the configuration that was copied.
   */
  replaceDisk(id: MemberId): LogPosition | null {
    assert(this.#crashedIds.has(id), `server ${id} is up`);
    const configuration = requireDefined(
      this.configurationAgreedByOthers(id),
      "one configuration on all others",
    );
    const hardState = hardStateAfterDiskLoss(this.#highestTermExcept(id), id);
    this.server(id).disk.replaceWithEmpty(hardState, configuration);
    return hardState.abstainsUntil;
  }

  /**
   * Looks for a configuration that has server `id` as a member. All its other members must currently be using it.
   * Returns null if there is none.
   */
  configurationAgreedByOthers(id: MemberId): Configuration | null {
    const others = this.servers.filter((server) => server.id !== id);
    for (const { status } of others) {
      const { configuration } = status;
      const has = (server: ManualServer): boolean => findMemberById(configuration, server.id) !== null;
      const agree = others
        .filter(has)
        .every((other) => isSameConfiguration(other.status.configuration, configuration));
      if (agree && findMemberById(configuration, id) !== null && configuration.length > 1)
        return configuration;
    }
    return null;
  }

  /**
   * Starts server `id` with an empty disk, ready to be added to the cluster of `leader`. The id is either new or that
   * of a removed server.
   */
  join(id: MemberId, leader: ManualServer): void {
    const { currentTerm: term, commitIndex, noopIndex } = leader.status;
    const hardState = hardStateOfJoiner(term, id, Math.max(commitIndex, noopIndex ?? 0));
    this.safetyChecker.onServerJoined(id, term);
    if (id < this.servers.length) {
      if (!this.#crashedIds.has(id)) this.crash(id);
      this.server(id).disk.replaceWithEmpty(hardState, []);
      this.restart(id);
      return;
    }
    assert(id === this.servers.length, `the next new server is ${this.servers.length}`);
    this.servers.push(new ManualServer({ id, configuration: [], hardState, options: this.#options }));
    this.#unansweredCalls.push(new Map());
  }

  /** Returns the highest term of all servers except `id`. */
  #highestTermExcept(id: MemberId): Term {
    const terms = this.servers
      .filter((server) => server.id !== id)
      .map(({ status, disk }) => Math.max(status.currentTerm, disk.hardState.currentTerm));
    return Math.max(...terms);
  }

  crash(id: MemberId): void {
    this.#crashedIds.add(id);
    for (const { call } of this.inFlightMessages) if (call.from === id) call.isSettled = true;
    for (const asked of this.#unansweredCalls) {
      for (const call of asked.values()) if (call.from === id) call.isSettled = true;
    }
    const unanswered = [...this.#unansweredCallsReceivedBy(id).values()];
    this.#unansweredCallsReceivedBy(id).clear();
    for (const call of unanswered) this.reportCallLost(call);
  }

  /** Restarts a crashed server. Some of its pending writes may have become durable. */
  restart(id: MemberId): void {
    this.#crashedIds.delete(id);
    this.safetyChecker.onServerRestarted(id);
    this.runOnServer(id, (server) => server.restart(this.random));
  }

  /** Cuts the link in one direction. */
  cutLink(from: MemberId, to: MemberId): void {
    this.#cutLinks.add(`${from}>${to}`);
  }

  /** Restores the link in one direction. */
  healLink(from: MemberId, to: MemberId): void {
    this.#cutLinks.delete(`${from}>${to}`);
  }

  /** Cuts all links between `side` and the other servers, in both directions. */
  partition(side: readonly MemberId[]): void {
    for (const a of side) {
      for (const { id: b } of this.servers) {
        if (side.includes(b)) continue;
        this.cutLink(a, b);
        this.cutLink(b, a);
      }
    }
  }

  healLinks(): void {
    this.#cutLinks.clear();
  }
}
