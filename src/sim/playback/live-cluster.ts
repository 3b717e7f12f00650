import { Random } from "../../base/random.ts";
import type { LogIndex, MemberId } from "../../engine/raft/entry.ts";
import {
  ELECTION_TIMEOUT_MAX_TICKS,
  ELECTION_TIMEOUT_MIN_TICKS,
  ScenarioCluster,
} from "../scenario/scenario-cluster.ts";
import { commandText } from "../scenario/text-command.ts";
import { ScenarioClusterRecorder, MESSAGE_LATENCY_MS } from "./cluster-recorder.ts";
import type { Recording, RecordedServerState } from "./recording.ts";

const SERVER_COUNT = 5;
/** This tick length gives the election timeouts of the Raft paper, 150 to 300 ms. */
const TICK_MS = 15;
const HEARTBEAT_TICKS = 5;
/** How far the user can rewind, in virtual time. Playback is in slow motion, so this lasts five real minutes at 1× speed. */
const REWIND_WINDOW_MS = 12_000;

/**
 * The playground's interactive cluster. It runs the consensus cores of five servers in virtual time, with the same
 * safety checks as the scripts in tests/scenarios/.
 */
export class InteractiveCluster {
  readonly recording: Recording;
  readonly #random: Random;
  readonly #cluster: ScenarioCluster;
  readonly #recorder: ScenarioClusterRecorder;

  constructor(seed: number) {
    this.#random = new Random(seed);
    const timeouts = Array.from({ length: SERVER_COUNT }, () => this.#randomElectionTicks());
    const options = { heartbeatTicks: HEARTBEAT_TICKS };
    this.#cluster = new ScenarioCluster({
      serverCount: SERVER_COUNT,
      electionTimeoutTicks: timeouts,
      options,
      initialServerStates: [],
    });
    this.#recorder = new ScenarioClusterRecorder(this.#cluster);
    this.recording = this.#recorder.recording;
    this.#recorder.recordEvent("Five servers start as followers, each with a random election timeout.");
  }

  runUntil(at: number): void {
    while (this.recording.end < at) this.#runMillisecond();
  }

  /**
   * Runs until a message arrives or an event happens. Gives up after an election timeout, because nothing happens if
   * all servers are down.
   */
  runToNextPausePoint(): void {
    const { recording } = this;
    const latest = recording.end + ELECTION_TIMEOUT_MAX_TICKS * TICK_MS;
    do this.#runMillisecond();
    while (recording.stops.at(-1) !== recording.end && recording.end < latest);
  }

  /**
   * Sends a write to a server, or to the leader if `to` is null. Returns null if the write is accepted, and otherwise
   * the reason for the refusal.
   */
  write(to: MemberId | null, key: string, value: string): string | null {
    const id = to ?? this.#cluster.leader?.id;
    if (id === undefined) return "There is no leader. Try again after the election.";
    if (!this.#cluster.isUp(id)) return `S${id} is down.`;
    const isAccepted = this.#cluster.propose(id, `${key}=${value}`);
    const { leaderId, lastLogIndex } = this.#cluster.server(id).status;
    if (!isAccepted) return `S${id} is not the leader${leaderId === null ? "" : `; S${leaderId} is`}.`;
    this.#recordChanges(
      `S${id} appends ${key}=${value} as entry ${lastLogIndex}. The client waits for the commit.`,
    );
    return null;
  }

  setRunning(id: MemberId, isRunning: boolean): void {
    if (this.#cluster.isUp(id) === isRunning) return;
    if (isRunning) this.#cluster.restart(id);
    else this.#cluster.crashAfterPartialFlush(id, 0);
    this.#recordChanges(
      isRunning ? `S${id} restarts with the term, vote and log on its disk.` : `S${id} stops.`,
    );
  }

  /** Cuts or restores a link in both directions. */
  setLinkConnected(a: MemberId, b: MemberId, works: boolean): void {
    for (const [from, to] of [
      [a, b],
      [b, a],
    ] as const) {
      if (works) this.#cluster.healLink(from, to);
      else this.#cluster.cutLink(from, to);
    }
    this.#recordChanges(`The link between S${a} and S${b} ${works ? "works again" : "is cut"}.`);
  }

  /** Cuts all links between these servers and the rest. */
  partition(side: readonly MemberId[]): void {
    this.#cluster.partition(side);
    this.#recordChanges(
      `The network separates ${side.map((id) => `S${id}`).join(" and ")} from the other servers.`,
    );
  }

  /** Restores all links and starts all servers. */
  healAll(): void {
    this.#cluster.healLinks();
    this.#recordChanges("All links work.");
    for (const { id } of this.#cluster.crashedServers) this.setRunning(id, true);
  }

  /** Lets the election timer of a server run out now. */
  fireElectionTimeout(id: MemberId): void {
    if (!this.#cluster.isUp(id) || this.#cluster.server(id).status.role === "leader") return;
    this.#cluster.tick(id, this.#cluster.ticksUntilElectionTimeout(id));
    this.#recordChanges();
  }

  takeSnapshot(id: MemberId): void {
    if (!this.#cluster.isUp(id)) return;
    this.#cluster.compact(id, this.#cluster.server(id).appliedIndex);
    this.#recordChanges();
  }

  /** Returns the data of a server that has applied the log up to `index`, as "key=value". */
  keyValuesAt(index: LogIndex): readonly string[] {
    const applied = this.#cluster.safetyChecker.committedEntries.slice(0, index);
    const writes = applied.flatMap(({ entry }) => commandText(entry.payload) ?? []);
    return [...new Map(writes.map((write) => [write.split("=", 1)[0], write])).values()];
  }

  #randomElectionTicks(): number {
    return this.#random.int(ELECTION_TIMEOUT_MIN_TICKS, ELECTION_TIMEOUT_MAX_TICKS);
  }

  #runMillisecond(): void {
    const now = (this.recording.end += 1);
    if (this.#deliverDueMessages(now)) {
      this.#recordChanges();
      this.#recorder.addPausePoint();
    }
    if (now % TICK_MS !== 0) return;
    for (const { id } of this.#cluster.runningServers) {
      this.#cluster.setElectionTimeout(id, this.#randomElectionTicks());
      this.#cluster.tick(id);
    }
    this.#recordChanges();
    if (now - this.recording.start > 1.1 * REWIND_WINDOW_MS)
      this.#recorder.discardBefore(now - REWIND_WINDOW_MS);
  }

  /** Delivers the messages that are due, and drops those on a cut link. Returns whether there were any. */
  #deliverDueMessages(now: number): boolean {
    let hasEnded = false;
    for (const message of this.#cluster.inFlightMessages.slice()) {
      const isLost = !this.#cluster.isLinkUp(message.from, message.to);
      if (
        now <
        this.#recorder.ensureRecorded(message).sentAt + (isLost ? MESSAGE_LATENCY_MS / 2 : MESSAGE_LATENCY_MS)
      )
        continue;
      this.#recorder.recordArrivalOrLoss(message, isLost);
      this.#cluster.deliver(message);
      hasEnded = true;
    }
    return hasEnded;
  }

  /** Records the changes to the servers and links. `action` describes the user's action that caused them, if there was one. */
  #recordChanges(action?: string): void {
    const recorder = this.#recorder;
    const before = this.#cluster.servers.map(({ id }) => recorder.lastState(id));
    recorder.recordStateChanges();
    if (action !== undefined) recorder.recordEvent(action);
    for (const note of this.#cluster.takeEventLines()) recorder.recordEvent(`S${note}.`);
    for (const server of this.#cluster.servers) {
      const [was, is] = [before[server.id], recorder.lastState(server.id)];
      const text = was && is && describeChange(was, is);
      if (text) recorder.recordEvent(`S${server.id} ${text}.`);
      // Clear the server's event list, which would otherwise grow for as long as the page is open.
      server.events.length = 0;
    }
  }
}

function describeChange(
  before: RecordedServerState,
  { id, role, term, votedFor, commitIndex }: RecordedServerState,
): string | null {
  if (role !== before.role) {
    if (role === "preCandidate") return "times out and asks whether it could win an election (pre-vote)";
    if (role === "candidate") return `starts term ${term}, votes for itself and requests votes`;
    if (role === "leader") return `wins a majority, leads term ${term} and appends a no-op`;
  }
  if (votedFor !== null && votedFor !== id && (votedFor !== before.votedFor || term !== before.term)) {
    return `votes for S${votedFor} in term ${term}`;
  }
  if (role !== "leader" || commitIndex === before.commitIndex) return null;
  return `commits the log up to entry ${commitIndex}, because a majority has saved it`;
}
