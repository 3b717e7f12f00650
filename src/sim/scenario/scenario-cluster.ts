import { assert, requireDefined } from "../../base/assert.ts";
import { type Configuration, initialConfiguration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { RaftEvent, StepDownReason } from "../../engine/raft/event.ts";
import type { Request } from "../../engine/raft/message.ts";
import type { RaftOptions } from "../../engine/raft/options.ts";
import { ManualCluster, type Message } from "./cluster.ts";
import type { ServerSpec, ManualServer } from "./manual-server.ts";
import { messageText, replyText } from "./scenario-text.ts";

/** The sender id of requests that the scenario script injects. No server has this id. */
const SENDER_ID_OF_INJECTED_REQUESTS: MemberId = -1;

/** The shortest election timeout. It is also how long a follower denies pre-votes after a request from its leader. */
export const ELECTION_TIMEOUT_MIN_TICKS = 10;
export const ELECTION_TIMEOUT_MAX_TICKS = 20;

/** The default election timeout. */
export const DEFAULT_ELECTION_TICKS = 15;

/** The initial state of a cluster, as set by the scenario commands `cluster` and `given`. */
export interface ScenarioSpec {
  readonly serverCount: number;
  /** Server i's election timeout in ticks. */
  readonly electionTimeoutTicks: readonly number[];
  readonly options: Partial<RaftOptions>;
  /** The initial disk contents of each server, indexed by id. Undefined stands for a new server. */
  readonly initialServerStates: readonly (
    Pick<ServerSpec, "base" | "log" | "term" | "votedFor"> | undefined
  )[];
}

/** Hooks that run before each command, tick and message delivery. They must not change the cluster. */
export interface ScenarioObserver {
  beforeCommand(): void;
  beforeTick(): void;
  /** Runs just before a message is dropped or delivered. The receiving server may be down. */
  beforeDeliveryOrLoss(message: Message, isLost: boolean): void;
}

/** Election timers with timeouts that the scenario sets, instead of random ones. */
class ElectionTimers {
  readonly #configuredTimeoutTicks: number[];
  readonly #elapsedTicks: number[];
  /** The timeout with which each server's election timer was last reset, indexed by server id. */
  readonly #timeoutTicksAtLastReset: number[] = [];
  /**
   * The server whose Raft core is executing. A core does not identify itself when it asks for a new election timeout,
   * so this field tells which timer to reset. It is null during setup, when the servers ask in id order.
   */
  executingServerId: MemberId | null = null;
  #createdServerCount = 0;

  constructor(timeouts: readonly number[]) {
    for (const timeout of timeouts) assertValidElectionTimeout(timeout);
    this.#configuredTimeoutTicks = [...timeouts];
    this.#elapsedTicks = timeouts.map(() => 0);
  }

  resetTimerAndGetTimeoutTicks(): number {
    const id = this.executingServerId ?? this.#createdServerCount;
    if (this.executingServerId === null) this.#createdServerCount += 1;
    this.#elapsedTicks[id] = 0;
    this.#timeoutTicksAtLastReset[id] = requireDefined(
      this.#configuredTimeoutTicks[id],
      `a timeout of server ${id}`,
    );
    return this.#timeoutTicksAtLastReset[id];
  }

  remainingTicks(id: MemberId): number {
    return Math.max(0, (this.#timeoutTicksAtLastReset[id] ?? 0) - this.elapsedTicks(id));
  }

  /** Adds a timer for the server that is created next. */
  addTimerForNewServer(timeout: number): void {
    assertValidElectionTimeout(timeout);
    this.#configuredTimeoutTicks.push(timeout);
    this.#elapsedTicks.push(0);
    this.executingServerId = this.#elapsedTicks.length - 1;
  }

  configureTimeoutTicks(id: MemberId, timeout: number): void {
    assertValidElectionTimeout(timeout);
    this.#configuredTimeoutTicks[id] = timeout;
  }

  tick(id: MemberId): void {
    this.#elapsedTicks[id] = this.elapsedTicks(id) + 1;
  }

  /** Returns the ticks since the server's election timer was reset. */
  elapsedTicks(id: MemberId): number {
    return requireDefined(this.#elapsedTicks[id], `a clock of server ${id}`);
  }
}

function assertValidElectionTimeout(timeout: number): void {
  const possible = timeout >= ELECTION_TIMEOUT_MIN_TICKS && timeout <= ELECTION_TIMEOUT_MAX_TICKS;
  assert(
    possible,
    `an election timeout is ${ELECTION_TIMEOUT_MIN_TICKS} to ${ELECTION_TIMEOUT_MAX_TICKS} ticks`,
  );
}

/**
 * The cluster that a scenario script controls. The script sets the election timeouts and can inject requests. Writes
 * are durable immediately, unless the disk is paused. Events are recorded for the scenario's output.
 */
export class ScenarioCluster extends ManualCluster {
  /** Lines about events since the last call of takeEventLines. */
  #eventLines: string[] = [];
  readonly initialConfiguration: Configuration;
  readonly #electionTimers: ElectionTimers;
  readonly #pausedDisks = new Set<MemberId>();
  #callsInjectedByScript: Message["call"][] = [];
  /** Whether to add every sent message to the output. */
  isTracing = false;
  observer: ScenarioObserver | null = null;
  /** The current tick within `run`, counted from 1. It is null when `run` is not executing. */
  #currentTickOfRunCommand: number | null = null;

  constructor({ serverCount, electionTimeoutTicks, options, initialServerStates }: ScenarioSpec) {
    const clocks = new ElectionTimers(electionTimeoutTicks);
    const timing = {
      electionTimeoutMinTicks: ELECTION_TIMEOUT_MIN_TICKS,
      electionTimeoutMaxTicks: ELECTION_TIMEOUT_MAX_TICKS,
      randomInt: () => clocks.resetTimerAndGetTimeoutTicks(),
    };
    super({
      size: serverCount,
      options: { ...options, ...timing },
      initialServerStates: Array.from({ length: serverCount }, (_, id) => initialServerStates[id] ?? {}),
    });
    this.initialConfiguration = initialConfiguration(this.servers.map(({ id }) => id));
    this.#electionTimers = clocks;
  }

  takeEventLines(): readonly string[] {
    const notes = this.#eventLines;
    this.#eventLines = [];
    return notes;
  }

  addEventLine(line: string): void {
    this.#eventLines.push(
      this.#currentTickOfRunCommand === null ? line : `tick ${this.#currentTickOfRunCommand}: ${line}`,
    );
  }

  isUp(id: MemberId): boolean {
    return this.runningServers.includes(this.server(id));
  }

  override runOnServer<T>(id: MemberId, action: (server: ManualServer) => T): T {
    const server = this.server(id);
    const messagesBefore = this.inFlightMessages.length;
    const eventsBefore = server.events.length;
    const wasLeader = this.isUp(id) && server.status.role === "leader";
    const answeredBefore = server.finishedReadIndices.size;
    this.#electionTimers.executingServerId = id;
    const result = super.runOnServer(id, () => {
      const outcome = action(server);
      if (!this.#pausedDisks.has(id)) server.persist();
      return outcome;
    });
    for (const event of server.events.slice(eventsBefore)) this.#logEvent(id, event, wasLeader);
    for (const [read, readIndex] of [...server.finishedReadIndices].slice(answeredBefore)) {
      this.addEventLine(
        `${id} ${readIndex === null ? `cannot confirm read ${read}` : `confirms read ${read} at index ${readIndex}`}`,
      );
    }
    this.#logSentMessages(this.inFlightMessages.slice(messagesBefore));
    return result;
  }

  #logEvent(id: MemberId, event: RaftEvent, wasLeader: boolean): void {
    if (event.kind === "truncated") {
      this.addEventLine(`${id} removes ${entryRangeText(event.from, event.lastIndex)}`);
    } else if (event.kind === "refused") {
      this.addEventLine(`${id} refuses leader ${event.leaderId} of term ${event.term}: ${event.why}`);
    } else if (event.kind === "compacted") {
      this.addEventLine(
        `${id} discards entries up to ${event.through}; its snapshot is at ${event.snapshotIndex}`,
      );
    } else if (event.kind === "installed") {
      this.addEventLine(`${id} installs the snapshot up to ${event.index}(${event.term})`);
    } else if (event.kind === "votesAgain") {
      this.addEventLine(`${id} votes again`);
    } else if (event.kind === "transferStarted") {
      this.addEventLine(`${id} sends timeout-now to ${event.to}`);
    } else if (event.kind === "transferFailed") {
      this.addEventLine(`${id} continues to lead: ${event.to} did not take over`);
    } else if (event.kind === "becameFollower" && wasLeader) {
      this.addEventLine(`${id} steps down: ${STEP_DOWN_TEXTS[event.reason]}`);
    } else if (event.kind === "becameLeader" && this.#currentTickOfRunCommand !== null) {
      this.addEventLine(`${id} leads term ${event.term}`);
    }
  }

  #logSentMessages(sent: readonly Message[]): void {
    for (const message of sent) {
      if (message.to === SENDER_ID_OF_INJECTED_REQUESTS && message.reply !== null) {
        this.addEventLine(`${message.from} replies: ${replyText(message.reply)}`);
      } else if (this.isTracing) this.addEventLine(`${message.from}->${message.to} ${messageText(message)}`);
    }
    this.inFlightMessages = this.inFlightMessages.filter(({ to }) => to !== SENDER_ID_OF_INJECTED_REQUESTS);
  }

  override join(id: MemberId, leader: ManualServer): void {
    if (id === this.servers.length) this.#electionTimers.addTimerForNewServer(DEFAULT_ELECTION_TICKS);
    super.join(id, leader);
  }

  setElectionTimeout(id: MemberId, timeout: number): void {
    this.#electionTimers.configureTimeoutTicks(id, timeout);
  }

  /** Returns the ticks until the election timer of a server runs out. */
  ticksUntilElectionTimeout(id: MemberId): number {
    return this.#electionTimers.remainingTicks(id);
  }

  override deliver(...messages: readonly Message[]): void {
    for (const message of messages) {
      this.observer?.beforeDeliveryOrLoss(message, !this.isLinkUp(message.from, message.to));
    }
    super.deliver(...messages);
  }

  override dropMessage(message: Message): void {
    this.observer?.beforeDeliveryOrLoss(message, true);
    super.dropMessage(message);
  }

  override tick(id: MemberId, ticks = 1): void {
    for (let i = 0; i < ticks; i += 1) {
      this.observer?.beforeTick();
      this.#electionTimers.tick(id);
      super.tick(id);
    }
  }

  /** Advances the time of all servers. After each tick, delivers messages until none are left. */
  run(ticks: number): void {
    for (
      this.#currentTickOfRunCommand = 1;
      this.#currentTickOfRunCommand <= ticks;
      this.#currentTickOfRunCommand += 1
    ) {
      for (const { id } of this.runningServers) this.tick(id);
      this.deliverAllAmong(this.servers.map((server) => server.id));
    }
    this.#currentTickOfRunCommand = null;
  }

  /** Delivers messages between these servers until none are left. Other messages stay in flight. */
  deliverAllAmong(ids: readonly MemberId[]): void {
    const among = ({ from, to }: Message): boolean => ids.includes(from) && ids.includes(to);
    for (let round = 0; round < 1000; round += 1) {
      const messages = this.inFlightMessages.filter(among);
      if (messages.length === 0) return;
      for (const message of messages) this.deliver(message);
    }
    assert(false, "the servers keep sending messages without any time passing");
  }

  /**
   * Makes server `id` campaign. A voter refuses a pre-vote if it has recently heard from a leader, so the clocks of
   * `voters` are first advanced to the minimum election timeout. Vote requests to `voters` are delivered and answered,
   * and those to other servers are dropped. If the candidate wins, its first messages as leader stay in flight.
   */
  campaign(id: MemberId, voters: readonly MemberId[]): void {
    assert(this.server(id).status.role !== "leader", `server ${id} leads already`);
    for (const voter of voters) {
      const { role, leaderId } = this.server(voter).status;
      if (role === "leader" || leaderId === null || !this.isUp(voter)) continue;
      this.tick(voter, Math.max(0, ELECTION_TIMEOUT_MIN_TICKS - this.#electionTimers.elapsedTicks(voter)));
    }
    const events = this.server(id).events;
    const before = events.length;
    const stands = (): boolean => events.slice(before).some(({ kind }) => kind === "becamePreCandidate");
    for (let ticks = 0; !stands() && ticks < 2 * ELECTION_TIMEOUT_MAX_TICKS; ticks += 1) this.tick(id);
    const isVoteRequest = ({ call }: Message): boolean =>
      call.from === id && call.request.kind === "requestVote";
    for (
      let requests = this.inFlightMessages.filter(isVoteRequest);
      requests.length > 0;
      requests = this.inFlightMessages.filter(isVoteRequest)
    ) {
      for (const message of requests) {
        if (voters.includes(message.call.to)) this.deliver(message);
        else this.dropMessage(message);
      }
    }
  }

  /** Delivers a request from the scenario script to server `id`. The reply is added to the scenario's output. */
  sendScriptedRequest(id: MemberId, request: Request): void {
    assert(this.isUp(id), `server ${id} is down`);
    const call = { from: SENDER_ID_OF_INJECTED_REQUESTS, to: id, request, isSettled: false };
    this.#callsInjectedByScript.push(call);
    this.deliver({ call, from: SENDER_ID_OF_INJECTED_REQUESTS, to: id, reply: null });
  }

  pauseDisk(id: MemberId): void {
    this.#pausedDisks.add(id);
  }

  resumeDisk(id: MemberId): void {
    this.#pausedDisks.delete(id);
    this.runOnServer(id, () => {});
  }

  /** Crashes a server. Only its `keep` oldest pending writes become durable. */
  crashAfterPartialFlush(id: MemberId, keep: number): void {
    for (const call of this.#callsInjectedByScript) if (call.to === id) call.isSettled = true;
    this.crash(id);
    const { disk } = this.server(id);
    if (keep > 0) disk.flush(keep);
    disk.crash();
  }

  /** Cuts all links from `froms` to `tos`, in this direction only. */
  cutLinks(froms: readonly MemberId[], tos: readonly MemberId[]): void {
    for (const from of froms) for (const to of tos) if (from !== to) this.cutLink(from, to);
  }
}

const STEP_DOWN_TEXTS: Readonly<Record<StepDownReason, string>> = {
  higherTerm: "it saw a higher term",
  otherLeader: "another server leads",
  noQuorum: "it cannot reach a majority",
  diskFull: "its disk is full, and the others have space",
  gaveWay: "it cannot serve, and the others can",
  removed: "it was removed from the cluster",
};

function entryRangeText(from: number, to: number): string {
  return from === to ? `entry ${from}` : `entries ${from}..${to}`;
}
