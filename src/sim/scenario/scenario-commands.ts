import type { ChangeRefusal, Configuration, ConfigurationChange } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { Request } from "../../engine/raft/message.ts";
import type { RaftOptions } from "../../engine/raft/options.ts";
import type { RaftStatus } from "../../engine/raft/raft.ts";
import { ORIGIN, type SnapshotPosition } from "../../engine/raft/snapshot-position.ts";
import type { Message } from "./cluster.ts";
import {
  parseEntriesAfter,
  fail,
  idsOf,
  type LinkSelector,
  linkOf,
  numberOf,
  parseLogPosition,
  ScenarioArguments,
} from "./scenario-arguments.ts";
import { DEFAULT_TIMEOUT_TICKS, ScenarioCluster, type ScenarioSpec } from "./scenario-cluster.ts";
import { groupedLines, type LogRow, logTable, messageText, statusText } from "./scenario-text.ts";

/** Runs the commands of one scenario. scenario.ts describes them. */
export class ScenarioCommands {
  #spec: { size: number; timeouts: readonly number[]; options: Partial<RaftOptions> } | null = null;
  readonly #initialStates: ScenarioSpec["servers"][number][] = [];
  #cluster: ScenarioCluster | null = null;
  readonly #onStart: (cluster: ScenarioCluster) => void;

  /** Calls `onStart` with the cluster once it is set up. */
  constructor(onStart: (cluster: ScenarioCluster) => void) {
    this.#onStart = onStart;
  }

  /** Runs the commands of one line, each with its name and arguments, and returns their output. */
  runLine(line: readonly (readonly string[])[]): readonly string[] {
    const commands = line.map(([name = "", ...words]) => ({ name, args: new ScenarioArguments(words) }));
    if (commands.every(({ name }) => name === "cluster" || name === "given")) {
      for (const { name, args } of commands) this.#setUp(name, args);
      return [];
    }
    const cluster = this.#ensureStarted();
    const before = statuses(cluster);
    const shown = commands.flatMap(({ name, args }) => {
      const command = COMMANDS[name] ?? fail(`there is no command "${name}"`);
      cluster.observer?.beforeCommand();
      const lines = command(cluster, args) ?? [];
      args.end();
      return lines;
    });
    const changed = new Map([...statuses(cluster)].filter(([id, text]) => before.get(id) !== text));
    return [...cluster.takeNotes(), ...groupedLines(changed), ...shown];
  }

  #setUp(name: string, args: ScenarioArguments): void {
    if (this.#cluster !== null) fail("cluster and given must come before all other commands");
    if (name === "cluster") this.#describeCluster(args);
    else this.#describeServers(args);
    args.end();
  }

  #describeCluster(args: ScenarioArguments): void {
    const size = numberOf(args.word("the number of servers"));
    const timeouts = args.named("timeouts");
    const limits = {
      maxBatchEntries: args.named("batch"),
      maxBatchBytes: args.named("bytes"),
      maxInflight: args.named("window"),
    };
    const options = Object.fromEntries(
      Object.entries(limits).flatMap(([key, text]) => (text === null ? [] : [[key, numberOf(text)]])),
    );
    this.#spec = {
      size,
      timeouts:
        timeouts === null ? Array.from({ length: size }, () => DEFAULT_TIMEOUT_TICKS) : idsOf(timeouts),
      options,
    };
  }

  #describeServers(args: ScenarioArguments): void {
    const [log, term, vote] = [args.named("log"), args.named("term"), args.named("vote")];
    const snapshot = args.named("snapshot");
    const base = snapshot === null ? ORIGIN : snapshotOf(snapshot);
    for (const id of idsOf(args.word("the ids"))) {
      this.#initialStates[id] = {
        base,
        ...(log === null ? {} : { log: parseEntriesAfter(base.index, log) }),
        ...(term === null ? {} : { term: numberOf(term) }),
        ...(vote === null ? {} : { votedFor: numberOf(vote) }),
      };
    }
  }

  #ensureStarted(): ScenarioCluster {
    const spec = this.#spec ?? fail('the first command must be "cluster"');
    if (this.#cluster === null) {
      this.#cluster = new ScenarioCluster({ ...spec, servers: this.#initialStates });
      this.#onStart(this.#cluster);
    }
    return this.#cluster;
  }
}

/** Runs a command. Returns lines that are shown after the changed states. */
type Command = (cluster: ScenarioCluster, args: ScenarioArguments) => readonly string[] | void;

const COMMANDS: Readonly<Record<string, Command>> = {
  tick(cluster, args) {
    const ids = idsOrAll(cluster, args.word("the ids"));
    const ticks = numberOf(args.optional() ?? "1");
    for (let i = 0; i < ticks; i += 1) for (const id of ids) if (cluster.isUp(id)) cluster.tick(id);
  },
  run(cluster, args) {
    cluster.run(numberOf(args.word("the ticks")));
  },
  elect(cluster, args) {
    const id = idOf(args);
    if (args.optional() === "by") cluster.campaign(id, idsOf(args.word("the ids of the voters")));
    else cluster.campaign(id, othersThan(cluster, [id]));
  },
  timeout(cluster, args) {
    cluster.setElectionTimeout(idOf(args), numberOf(args.word("the ticks")));
  },
  propose(cluster, args) {
    const id = idOf(args);
    const { role, leaderId, diskFull } = cluster.server(id).status;
    const accepted = cluster.propose(id, ...args.rest());
    if (role !== "leader") return [doesNotLead(id, leaderId)];
    return accepted
      ? []
      : [`${id} refuses: ${diskFull ? "its disk is full" : "it is transferring leadership"}`];
  },
  join(cluster, args) {
    const leader = cluster.leader ?? fail("there is no leader");
    cluster.join(idOf(args), leader);
  },
  change(cluster, args) {
    const id = idOf(args);
    const result = cluster.change(id, changeOf(args));
    if (result.kind === "accepted") return [];
    if (result.kind === "notLeader") return [doesNotLead(id, result.leaderId)];
    return [`${id} refuses: ${result.kind === "refused" ? REFUSALS[result.why] : "its disk is full"}`];
  },
  transfer(cluster, args) {
    const id = idOf(args);
    const to = args.named("to");
    const result = cluster.transfer(id, to === null ? null : numberOf(to));
    if (result.kind === "accepted") return [];
    if (result.kind === "notLeader") return [doesNotLead(id, result.leaderId)];
    return [`${id} refuses: ${result.why}`];
  },
  read(cluster, args) {
    const id = idOf(args);
    const { leaderId } = cluster.server(id).status;
    return cluster.read(id) === null ? [doesNotLead(id, leaderId)] : [];
  },
  deliver(cluster, args) {
    for (const message of selectedMessages(cluster, args)) cluster.deliver(message);
  },
  drop(cluster, args) {
    for (const message of selectedMessages(cluster, args)) cluster.lose(message);
  },
  copy(cluster, args) {
    for (const message of selectedMessages(cluster, args)) cluster.duplicate(message);
  },
  settle(cluster, args) {
    const ids = args.optional();
    cluster.settleAmong(ids === null ? allIds(cluster) : idsOf(ids));
  },
  cut(cluster, args) {
    const text = args.word("the link");
    const [left, right] = text.split("|");
    if (left !== undefined && right !== undefined) {
      cluster.cutLinks(idsOf(left), idsOf(right));
      cluster.cutLinks(idsOf(right), idsOf(left));
    } else {
      const { froms, tos } = linkOf(text);
      cluster.cutLinks(sideOf(cluster, froms), sideOf(cluster, tos));
    }
  },
  heal(cluster) {
    cluster.healLinks();
  },
  send(cluster, args) {
    const id = idOf(args);
    cluster.sendByHand(id, requestOf(args, cluster.server(id).status.configuration));
  },
  "pause-disk"(cluster, args) {
    for (const id of idsOrAll(cluster, args.word("the ids"))) cluster.pauseDisk(id);
  },
  "resume-disk"(cluster, args) {
    for (const id of idsOrAll(cluster, args.word("the ids"))) cluster.resumeDisk(id);
  },
  persist(cluster, args) {
    const id = idOf(args);
    if (cluster.server(id).disk.pendingCount === 0) fail(`server ${id} has no pending writes`);
    cluster.persist(id, numberOf(args.optional() ?? "1"));
  },
  crash(cluster, args) {
    const keep = numberOf(args.named("keep") ?? "0");
    for (const id of idsOf(args.word("the ids"))) cluster.crashKeeping(id, keep);
  },
  "leader-gone"(cluster, args) {
    for (const id of idsOf(args.word("the ids"))) {
      const { leaderId, currentTerm } = cluster.server(id).status;
      const gone = leaderId ?? fail(`server ${id} knows no leader`);
      cluster.act(id, (server) => server.turn((raft) => raft.leaderGone(gone, currentTerm)));
    }
  },
  compact(cluster, args) {
    const id = idOf(args);
    const through = args.named("through");
    const snapshotIndex = cluster.server(id).appliedIndex;
    const done = cluster.compact(id, through === null ? snapshotIndex : numberOf(through));
    return done ? [] : [`${id} already has a snapshot at ${snapshotIndex} or later`];
  },
  "fill-disk"(cluster, args) {
    for (const id of idsOrAll(cluster, args.word("the ids"))) cluster.fillDisk(id);
  },
  "free-space"(cluster, args) {
    for (const id of idsOrAll(cluster, args.word("the ids"))) cluster.freeDiskSpace(id);
  },
  "replace-disk"(cluster, args) {
    const id = idOf(args);
    return [`${id} has an empty disk${abstentionText(cluster.replaceDisk(id))}`];
  },
  restart(cluster, args) {
    for (const id of idsOf(args.word("the ids"))) cluster.restart(id);
  },
  trace(cluster, args) {
    cluster.tracing = args.word("on or off") === "on";
  },
  status(cluster, args) {
    const ids = idsOrAll(cluster, args.optional() ?? "all");
    return groupedLines(new Map([...statuses(cluster)].filter(([id]) => ids.includes(id))));
  },
  log(cluster, args) {
    const ids = idsOrAll(cluster, args.optional() ?? "all");
    return logTable(ids.map((id) => logRow(cluster, id)));
  },
  disk(cluster, args) {
    return idsOrAll(cluster, args.optional() ?? "all").map((id) => {
      const { hardState, base, lastIndex, snapshot, pendingCount } = cluster.server(id).disk;
      const vote = hardState.votedFor === null ? "no vote" : `vote ${hardState.votedFor}`;
      const range = base.index === 0 ? `${lastIndex}` : `${lastIndex} from ${base.index + 1} on`;
      return [
        `${id}: term ${hardState.currentTerm}, ${vote}, log ${range}`,
        ...(snapshot.index === 0 ? [] : [`snapshot ${snapshot.index}`]),
        ...(pendingCount === 0 ? [] : [`${pendingCount} pending`]),
      ]
        .join(", ")
        .concat(abstentionText(hardState.abstainsUntil));
    });
  },
  network(cluster, args) {
    const counts = new Map<string, number>();
    if (cluster.messages.length === 0) return ["no messages in flight"];
    return selectedMessages(cluster, args).map((message) => {
      const link = `${message.from}->${message.to}`;
      const nth = (counts.get(link) ?? 0) + 1;
      counts.set(link, nth);
      return `${link}:${nth} ${messageText(message)}`;
    });
  },
};

function abstentionText(until: SnapshotPosition | null): string {
  return until === null ? "" : `, abstains until its log reaches ${until.index}(${until.term})`;
}

const REFUSALS: Readonly<Record<ChangeRefusal, string>> = {
  notReady: "its no-op is not on enough servers",
  inProgress: "the previous change is not committed",
  transferring: "it is transferring leadership",
  member: "it is already a member",
  addressTaken: "another member has that address",
  tooMany: "there are too many members",
  unknownMember: "there is no such member",
  voter: "it is already a voter",
  notCaughtUp: "it has not caught up",
  lastVoter: "there would be no voters",
  noQuorum: "no majority of the new voters is reachable",
};

function doesNotLead(id: MemberId, leaderId: MemberId | null): string {
  return `${id} is not the leader${leaderId === null ? "" : `; ${leaderId} is`}`;
}

/** Parses `add=N [at=ADDRESS]`, `promote=N` or `remove=N`. */
function changeOf(args: ScenarioArguments): ConfigurationChange {
  const added = args.named("add");
  if (added !== null) return { kind: "add", id: numberOf(added), address: args.named("at") ?? "" };
  const promoted = args.named("promote");
  if (promoted !== null) return { kind: "promote", id: numberOf(promoted) };
  return {
    kind: "remove",
    id: numberOf(args.named("remove") ?? fail("expected add=, promote= or remove=")),
  };
}

function idOf(args: ScenarioArguments): MemberId {
  return numberOf(args.word("the id"));
}

function allIds(cluster: ScenarioCluster): readonly MemberId[] {
  return cluster.servers.map(({ id }) => id);
}

function idsOrAll(cluster: ScenarioCluster, text: string): readonly MemberId[] {
  return text === "all" ? allIds(cluster) : idsOf(text);
}

function othersThan(cluster: ScenarioCluster, ids: readonly MemberId[]): readonly MemberId[] {
  return allIds(cluster).filter((id) => !ids.includes(id));
}

function sideOf(cluster: ScenarioCluster, side: LinkSelector["froms"]): readonly MemberId[] {
  return side === "all" ? allIds(cluster) : side;
}

/** Returns the messages in flight on the given links, by default on all links, oldest first. */
function selectedMessages(cluster: ScenarioCluster, args: ScenarioArguments): readonly Message[] {
  const words = args.rest();
  if (words.length === 0) return [...cluster.messages];
  const chosen = words.map(linkOf).flatMap(({ froms, tos, nth }) => {
    const on = cluster.messages.filter(
      ({ from, to }) => (froms === "all" || froms.includes(from)) && (tos === "all" || tos.includes(to)),
    );
    const found = nth === null ? on : on.slice(nth - 1, nth);
    return found.length > 0 ? found : fail("there is no such message in flight");
  });
  return [...new Set(chosen)];
}

function requestOf(args: ScenarioArguments, configuration: Configuration): Request {
  const kind = args.word("vote, pre-vote, append, snapshot or timeout-now");
  const from = numberOf(args.named("from") ?? fail("expected from="));
  const term = numberOf(args.named("term") ?? fail("expected term="));
  if (kind === "append") {
    const [prevLogIndex, prevLogTerm] = parseLogPosition(args.named("after") ?? "0(0)");
    const written = args.named("entries");
    return {
      kind: "appendEntries",
      term,
      leaderId: from,
      prevLogIndex,
      prevLogTerm,
      entries: written === null ? [] : parseEntriesAfter(prevLogIndex, written),
      leaderCommit: numberOf(args.named("commit") ?? "0"),
      round: 0,
    };
  }
  if (kind === "snapshot") {
    const snapshot = snapshotOf(args.named("upto") ?? fail("expected upto="));
    return { kind: "installSnapshot", term, leaderId: from, snapshot, configuration };
  }
  if (kind === "timeout-now") return { kind: "timeoutNow", term, leaderId: from };
  if (kind !== "vote" && kind !== "pre-vote") fail(`there is no request "${kind}"`);
  const [lastLogIndex, lastLogTerm] = parseLogPosition(args.named("last") ?? "0(0)");
  return {
    kind: "requestVote",
    term,
    candidateId: from,
    lastLogIndex,
    lastLogTerm,
    preVote: kind === "pre-vote",
  };
}

function snapshotOf(text: string): SnapshotPosition {
  const [index, term] = parseLogPosition(text);
  return { index, term };
}

function statuses(cluster: ScenarioCluster): ReadonlyMap<MemberId, string> {
  const statusOf = (id: MemberId): RaftStatus | null => (cluster.isUp(id) ? cluster.server(id).status : null);
  return new Map(allIds(cluster).map((id) => [id, statusText(statusOf(id), cluster.created)]));
}

function logRow(cluster: ScenarioCluster, id: MemberId): LogRow {
  const { status, log, disk } = cluster.server(id);
  const isUp = cluster.isUp(id);
  if (!isUp) {
    const { base, entries, lastIndex } = disk;
    return { id, isUp, baseIndex: base.index, entries, durableIndex: lastIndex, commitIndex: 0 };
  }
  const { firstLogIndex, durableIndex, commitIndex } = status;
  return { id, isUp, baseIndex: firstLogIndex - 1, entries: log, durableIndex, commitIndex };
}
