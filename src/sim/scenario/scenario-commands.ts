import type {
  MembershipChangeRefusal,
  Configuration,
  ConfigurationChange,
} from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { Request } from "../../engine/raft/message.ts";
import type { RaftOptions } from "../../engine/raft/options.ts";
import type { RaftStatus } from "../../engine/raft/status.ts";
import { LOG_ORIGIN, type LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { Message } from "./cluster.ts";
import {
  parseEntriesAfter,
  fail,
  parseServerIds,
  type LinkSelector,
  parseLinkSelector,
  parseScenarioNumber,
  parseLogPosition,
  ScenarioArguments,
} from "./scenario-arguments.ts";
import { DEFAULT_ELECTION_TICKS, ScenarioCluster, type ScenarioSpec } from "./scenario-cluster.ts";
import {
  mergeIdenticalServerLines,
  type LogRow,
  formatLogTable,
  messageText,
  statusText,
} from "./scenario-text.ts";

/** Runs the commands of one scenario. scenario.ts describes them. */
export class ScenarioCommands {
  #spec: {
    serverCount: number;
    electionTimeoutTicks: readonly number[];
    options: Partial<RaftOptions>;
  } | null = null;
  readonly #initialStates: ScenarioSpec["initialServerStates"][number][] = [];
  #cluster: ScenarioCluster | null = null;
  readonly #onClusterStarted: (cluster: ScenarioCluster) => void;

  /** `onStart` is called later, when the first command after the script's setup starts the cluster. */
  constructor(onStart: (cluster: ScenarioCluster) => void) {
    this.#onClusterStarted = onStart;
  }

  /** Runs the commands of one script line and returns their output. Each command is an array: its name, then its arguments. */
  runLine(line: readonly (readonly string[])[]): readonly string[] {
    const commands = line.map(([name = "", ...words]) => ({ name, args: new ScenarioArguments(words) }));
    if (commands.every(({ name }) => name === "cluster" || name === "given")) {
      for (const { name, args } of commands) this.#runSetupCommand(name, args);
      return [];
    }
    const cluster = this.#ensureStarted();
    const before = statusTextsByServer(cluster);
    const shown = commands.flatMap(({ name, args }) => {
      const command = COMMANDS[name] ?? fail(`there is no command "${name}"`);
      cluster.observer?.beforeCommand();
      const lines = command(cluster, args) ?? [];
      args.rejectUnused();
      return lines;
    });
    const changed = new Map(
      [...statusTextsByServer(cluster)].filter(([id, text]) => before.get(id) !== text),
    );
    return [...cluster.takeEventLines(), ...mergeIdenticalServerLines(changed), ...shown];
  }

  #runSetupCommand(name: string, args: ScenarioArguments): void {
    if (this.#cluster !== null) fail("cluster and given must come before all other commands");
    if (name === "cluster") this.#parseClusterSpec(args);
    else this.#setInitialStatesFromArguments(args);
    args.rejectUnused();
  }

  #parseClusterSpec(args: ScenarioArguments): void {
    const size = parseScenarioNumber(args.takeRequiredPositional("the number of servers"));
    const timeouts = args.takeNamed("timeouts");
    const limits = {
      maxBatchEntries: args.takeNamed("batch"),
      maxBatchBytes: args.takeNamed("bytes"),
      maxInflight: args.takeNamed("window"),
    };
    const options = Object.fromEntries(
      Object.entries(limits).flatMap(([key, text]) =>
        text === null ? [] : [[key, parseScenarioNumber(text)]],
      ),
    );
    this.#spec = {
      serverCount: size,
      electionTimeoutTicks:
        timeouts === null
          ? Array.from({ length: size }, () => DEFAULT_ELECTION_TICKS)
          : parseServerIds(timeouts),
      options,
    };
  }

  #setInitialStatesFromArguments(args: ScenarioArguments): void {
    const [log, term, vote] = [args.takeNamed("log"), args.takeNamed("term"), args.takeNamed("vote")];
    const snapshot = args.takeNamed("snapshot");
    const base = snapshot === null ? LOG_ORIGIN : parseSnapshotPosition(snapshot);
    for (const id of parseServerIds(args.takeRequiredPositional("the ids"))) {
      this.#initialStates[id] = {
        base,
        ...(log === null ? {} : { log: parseEntriesAfter(base.index, log) }),
        ...(term === null ? {} : { term: parseScenarioNumber(term) }),
        ...(vote === null ? {} : { votedFor: parseScenarioNumber(vote) }),
      };
    }
  }

  #ensureStarted(): ScenarioCluster {
    const spec = this.#spec ?? fail('the first command must be "cluster"');
    if (this.#cluster === null) {
      this.#cluster = new ScenarioCluster({ ...spec, initialServerStates: this.#initialStates });
      this.#onClusterStarted(this.#cluster);
    }
    return this.#cluster;
  }
}

/** Executes a scenario command. Any lines that it returns are printed last, after the servers' state changes. */
type CommandHandler = (cluster: ScenarioCluster, args: ScenarioArguments) => readonly string[] | void;

const COMMANDS: Readonly<Record<string, CommandHandler>> = {
  tick(cluster, args) {
    const ids = parseIdsOrAll(cluster, args.takeRequiredPositional("the ids"));
    const ticks = parseScenarioNumber(args.takeOptionalPositional() ?? "1");
    for (let i = 0; i < ticks; i += 1) for (const id of ids) if (cluster.isUp(id)) cluster.tick(id);
  },
  run(cluster, args) {
    cluster.run(parseScenarioNumber(args.takeRequiredPositional("the ticks")));
  },
  elect(cluster, args) {
    const id = takeServerId(args);
    if (args.takeOptionalPositional() === "by")
      cluster.campaign(id, parseServerIds(args.takeRequiredPositional("the ids of the voters")));
    else cluster.campaign(id, allIdsExcept(cluster, [id]));
  },
  timeout(cluster, args) {
    cluster.setElectionTimeout(
      takeServerId(args),
      parseScenarioNumber(args.takeRequiredPositional("the ticks")),
    );
  },
  propose(cluster, args) {
    const id = takeServerId(args);
    const { role, leaderId, diskFull } = cluster.server(id).status;
    const accepted = cluster.propose(id, ...args.takeRest());
    if (role !== "leader") return [notLeaderText(id, leaderId)];
    return accepted
      ? []
      : [`${id} refuses: ${diskFull ? "its disk is full" : "it is transferring leadership"}`];
  },
  join(cluster, args) {
    const leader = cluster.leader ?? fail("there is no leader");
    cluster.join(takeServerId(args), leader);
  },
  change(cluster, args) {
    const id = takeServerId(args);
    const result = cluster.changeMembership(id, parseMembershipChange(args));
    if (result.kind === "accepted") return [];
    if (result.kind === "notLeader") return [notLeaderText(id, result.leaderId)];
    return [
      `${id} refuses: ${result.kind === "refused" ? MEMBERSHIP_REFUSAL_TEXTS[result.why] : "its disk is full"}`,
    ];
  },
  transfer(cluster, args) {
    const id = takeServerId(args);
    const to = args.takeNamed("to");
    const result = cluster.transferLeadership(id, to === null ? null : parseScenarioNumber(to));
    if (result.kind === "accepted") return [];
    if (result.kind === "notLeader") return [notLeaderText(id, result.leaderId)];
    return [`${id} refuses: ${result.why}`];
  },
  read(cluster, args) {
    const id = takeServerId(args);
    const { leaderId } = cluster.server(id).status;
    return cluster.startLinearizableRead(id) === null ? [notLeaderText(id, leaderId)] : [];
  },
  deliver(cluster, args) {
    for (const message of selectedMessages(cluster, args)) cluster.deliver(message);
  },
  drop(cluster, args) {
    for (const message of selectedMessages(cluster, args)) cluster.dropMessage(message);
  },
  copy(cluster, args) {
    for (const message of selectedMessages(cluster, args)) cluster.duplicateIfRequest(message);
  },
  settle(cluster, args) {
    const ids = args.takeOptionalPositional();
    cluster.deliverAllAmong(ids === null ? allIds(cluster) : parseServerIds(ids));
  },
  cut(cluster, args) {
    const text = args.takeRequiredPositional("the link");
    const [left, right] = text.split("|");
    if (left !== undefined && right !== undefined) {
      cluster.cutLinks(parseServerIds(left), parseServerIds(right));
      cluster.cutLinks(parseServerIds(right), parseServerIds(left));
    } else {
      const { senders, receivers } = parseLinkSelector(text);
      cluster.cutLinks(expandWildcard(cluster, senders), expandWildcard(cluster, receivers));
    }
  },
  heal(cluster) {
    cluster.healLinks();
  },
  send(cluster, args) {
    const id = takeServerId(args);
    cluster.sendScriptedRequest(id, parseRequest(args, cluster.server(id).status.configuration));
  },
  "pause-disk"(cluster, args) {
    for (const id of parseIdsOrAll(cluster, args.takeRequiredPositional("the ids"))) cluster.pauseDisk(id);
  },
  "resume-disk"(cluster, args) {
    for (const id of parseIdsOrAll(cluster, args.takeRequiredPositional("the ids"))) cluster.resumeDisk(id);
  },
  persist(cluster, args) {
    const id = takeServerId(args);
    if (cluster.server(id).disk.pendingBatchCount === 0) fail(`server ${id} has no pending writes`);
    cluster.persist(id, parseScenarioNumber(args.takeOptionalPositional() ?? "1"));
  },
  crash(cluster, args) {
    const keep = parseScenarioNumber(args.takeNamed("keep") ?? "0");
    for (const id of parseServerIds(args.takeRequiredPositional("the ids")))
      cluster.crashAfterPartialFlush(id, keep);
  },
  "leader-gone"(cluster, args) {
    for (const id of parseServerIds(args.takeRequiredPositional("the ids"))) {
      const { leaderId, currentTerm } = cluster.server(id).status;
      const gone = leaderId ?? fail(`server ${id} knows no leader`);
      cluster.runOnServer(id, (server) => server.runTurn((raft) => raft.handleLeaderGone(gone, currentTerm)));
    }
  },
  compact(cluster, args) {
    const id = takeServerId(args);
    const through = args.takeNamed("through");
    const snapshotIndex = cluster.server(id).appliedIndex;
    const done = cluster.compact(id, through === null ? snapshotIndex : parseScenarioNumber(through));
    return done ? [] : [`${id} already has a snapshot at ${snapshotIndex} or later`];
  },
  "fill-disk"(cluster, args) {
    for (const id of parseIdsOrAll(cluster, args.takeRequiredPositional("the ids"))) cluster.fillDisk(id);
  },
  "free-space"(cluster, args) {
    for (const id of parseIdsOrAll(cluster, args.takeRequiredPositional("the ids")))
      cluster.recoverFromFullDisk(id);
  },
  "replace-disk"(cluster, args) {
    const id = takeServerId(args);
    return [`${id} has an empty disk${abstentionText(cluster.replaceDisk(id))}`];
  },
  restart(cluster, args) {
    for (const id of parseServerIds(args.takeRequiredPositional("the ids"))) cluster.restart(id);
  },
  trace(cluster, args) {
    cluster.isTracing = args.takeRequiredPositional("on or off") === "on";
  },
  status(cluster, args) {
    const ids = parseIdsOrAll(cluster, args.takeOptionalPositional() ?? "all");
    return mergeIdenticalServerLines(
      new Map([...statusTextsByServer(cluster)].filter(([id]) => ids.includes(id))),
    );
  },
  log(cluster, args) {
    const ids = parseIdsOrAll(cluster, args.takeOptionalPositional() ?? "all");
    return formatLogTable(ids.map((id) => logRow(cluster, id)));
  },
  disk(cluster, args) {
    return parseIdsOrAll(cluster, args.takeOptionalPositional() ?? "all").map((id) => {
      const { hardState, positionBeforeFirstEntry, lastIndex, snapshot, pendingBatchCount } =
        cluster.server(id).disk;
      const vote = hardState.votedFor === null ? "no vote" : `vote ${hardState.votedFor}`;
      const range =
        positionBeforeFirstEntry.index === 0
          ? `${lastIndex}`
          : `${lastIndex} from ${positionBeforeFirstEntry.index + 1} on`;
      return [
        `${id}: term ${hardState.currentTerm}, ${vote}, log ${range}`,
        ...(snapshot.index === 0 ? [] : [`snapshot ${snapshot.index}`]),
        ...(pendingBatchCount === 0 ? [] : [`${pendingBatchCount} pending`]),
      ]
        .join(", ")
        .concat(abstentionText(hardState.abstainsUntil));
    });
  },
  network(cluster, args) {
    const counts = new Map<string, number>();
    if (cluster.inFlightMessages.length === 0) return ["no messages in flight"];
    return selectedMessages(cluster, args).map((message) => {
      const link = `${message.from}->${message.to}`;
      const nth = (counts.get(link) ?? 0) + 1;
      counts.set(link, nth);
      return `${link}:${nth} ${messageText(message)}`;
    });
  },
};

function abstentionText(until: LogPosition | null): string {
  return until === null ? "" : `, abstains until its log reaches ${until.index}(${until.term})`;
}

const MEMBERSHIP_REFUSAL_TEXTS: Readonly<Record<MembershipChangeRefusal, string>> = {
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

function notLeaderText(id: MemberId, leaderId: MemberId | null): string {
  return `${id} is not the leader${leaderId === null ? "" : `; ${leaderId} is`}`;
}

/** Parses `add=N [at=ADDRESS]`, `promote=N` or `remove=N`. */
function parseMembershipChange(args: ScenarioArguments): ConfigurationChange {
  const added = args.takeNamed("add");
  if (added !== null)
    return { kind: "add", id: parseScenarioNumber(added), address: args.takeNamed("at") ?? "" };
  const promoted = args.takeNamed("promote");
  if (promoted !== null) return { kind: "promote", id: parseScenarioNumber(promoted) };
  return {
    kind: "remove",
    id: parseScenarioNumber(args.takeNamed("remove") ?? fail("expected add=, promote= or remove=")),
  };
}

function takeServerId(args: ScenarioArguments): MemberId {
  return parseScenarioNumber(args.takeRequiredPositional("the id"));
}

function allIds(cluster: ScenarioCluster): readonly MemberId[] {
  return cluster.servers.map(({ id }) => id);
}

function parseIdsOrAll(cluster: ScenarioCluster, text: string): readonly MemberId[] {
  return text === "all" ? allIds(cluster) : parseServerIds(text);
}

function allIdsExcept(cluster: ScenarioCluster, ids: readonly MemberId[]): readonly MemberId[] {
  return allIds(cluster).filter((id) => !ids.includes(id));
}

function expandWildcard(cluster: ScenarioCluster, side: LinkSelector["senders"]): readonly MemberId[] {
  return side === "all" ? allIds(cluster) : side;
}

/** Returns the messages in flight on the given links, by default on all links, oldest first. */
function selectedMessages(cluster: ScenarioCluster, args: ScenarioArguments): readonly Message[] {
  const words = args.takeRest();
  if (words.length === 0) return [...cluster.inFlightMessages];
  const chosen = words.map(parseLinkSelector).flatMap(({ senders, receivers, nthMessage }) => {
    const on = cluster.inFlightMessages.filter(
      ({ from, to }) =>
        (senders === "all" || senders.includes(from)) && (receivers === "all" || receivers.includes(to)),
    );
    const found = nthMessage === null ? on : on.slice(nthMessage - 1, nthMessage);
    return found.length > 0 ? found : fail("there is no such message in flight");
  });
  return [...new Set(chosen)];
}

function parseRequest(args: ScenarioArguments, configuration: Configuration): Request {
  const kind = args.takeRequiredPositional("vote, pre-vote, append, snapshot or timeout-now");
  const from = parseScenarioNumber(args.takeNamed("from") ?? fail("expected from="));
  const term = parseScenarioNumber(args.takeNamed("term") ?? fail("expected term="));
  if (kind === "append") {
    const [prevLogIndex, prevLogTerm] = parseLogPosition(args.takeNamed("after") ?? "0(0)");
    const written = args.takeNamed("entries");
    return {
      kind: "appendEntries",
      term,
      leaderId: from,
      prevLogIndex,
      prevLogTerm,
      entries: written === null ? [] : parseEntriesAfter(prevLogIndex, written),
      leaderCommit: parseScenarioNumber(args.takeNamed("commit") ?? "0"),
      round: 0,
    };
  }
  if (kind === "snapshot") {
    const snapshot = parseSnapshotPosition(args.takeNamed("upto") ?? fail("expected upto="));
    return { kind: "installSnapshot", term, leaderId: from, snapshot, configuration };
  }
  if (kind === "timeout-now") return { kind: "timeoutNow", term, leaderId: from };
  if (kind !== "vote" && kind !== "pre-vote") fail(`there is no request "${kind}"`);
  const [lastLogIndex, lastLogTerm] = parseLogPosition(args.takeNamed("last") ?? "0(0)");
  return {
    kind: "requestVote",
    term,
    candidateId: from,
    lastLogIndex,
    lastLogTerm,
    preVote: kind === "pre-vote",
  };
}

function parseSnapshotPosition(text: string): LogPosition {
  const [index, term] = parseLogPosition(text);
  return { index, term };
}

function statusTextsByServer(cluster: ScenarioCluster): ReadonlyMap<MemberId, string> {
  const statusOf = (id: MemberId): RaftStatus | null => (cluster.isUp(id) ? cluster.server(id).status : null);
  return new Map(allIds(cluster).map((id) => [id, statusText(statusOf(id), cluster.initialConfiguration)]));
}

function logRow(cluster: ScenarioCluster, id: MemberId): LogRow {
  const { status, log, disk } = cluster.server(id);
  const isUp = cluster.isUp(id);
  if (!isUp) {
    const { positionBeforeFirstEntry, entries, lastIndex } = disk;
    return {
      serverId: id,
      isUp,
      baseIndex: positionBeforeFirstEntry.index,
      entries,
      durableIndex: lastIndex,
      commitIndex: 0,
    };
  }
  const { firstLogIndex, durableIndex, commitIndex } = status;
  return { serverId: id, isUp, baseIndex: firstLogIndex - 1, entries: log, durableIndex, commitIndex };
}
