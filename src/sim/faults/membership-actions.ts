/**
 * Membership changes by operators while random faults happen. Besides single changes, these are the sequences that have
 * broken other systems:
 *
 *   a server is removed and soon added again, with its old files or with new ones
 *   a server is removed while it is down, or soon after it was replaced
 *   a leader is lost during a change, and the next leader makes another one
 */
import type { ConfigurationChangeOutcome } from "../../engine/node/pending-proposals.ts";
import {
  findMemberById,
  type MembershipChangeRefusal,
  type Configuration,
  type ConfigurationChange,
} from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { SimCluster } from "../world/cluster.ts";
import type { SimServer } from "../world/server.ts";
import type { FaultKind } from "./fault-kinds.ts";
import type { DamagedServers } from "./file-damage.ts";
import type { SimOperatorClient } from "./leader-calls.ts";

const MAX_CONF_CHANGE_RETRY_DELAY_US = 200_000;
const MAX_CONF_CHANGE_ATTEMPTS = 15;
/** The longest pause between two steps of an operator. */
const MAX_OPERATOR_PAUSE_US = 300_000;
/**
 * The longest delay between requesting a membership change and disrupting the leader. It is short, so that the change
 * is in the leader's log but may not be committed yet.
 */
const MAX_FAULT_DELAY_AFTER_CONF_CHANGE_US = 20_000;
/** A disrupted leader stays unavailable long enough for the other servers to hold an election. */
const MIN_LEADER_OUTAGE_US = 300_000;
const MAX_LEADER_OUTAGE_US = 1_500_000;
/** The refusals of a membership change that are temporary, so that the operator retries. */
const RETRYABLE_REFUSALS: ReadonlySet<MembershipChangeRefusal> = new Set([
  "notReady",
  "inProgress",
  "transferring",
  "notCaughtUp",
]);
/**
 * The changes that the simulated operator makes. "move" is left out because these servers never change their addresses,
 * and "reincarnate" because a rejoining member requests it, not an operator.
 */
type MembershipChange = Exclude<ConfigurationChange, { readonly kind: "move" | "reincarnate" }>;
/** For each kind of change, the refusal which means that the change has already been made. */
const REFUSALS_THAT_MEAN_ALREADY_DONE: Readonly<Record<MembershipChange["kind"], MembershipChangeRefusal>> = {
  add: "member",
  promote: "voter",
  remove: "unknownMember",
};
const FAULT_KIND_BY_CHANGE: Readonly<Record<MembershipChange["kind"], FaultKind>> = {
  add: "memberAdded",
  promote: "memberPromoted",
  remove: "memberRemoved",
};

export interface MembershipActionsDependencies {
  readonly cluster: SimCluster;
  readonly damagedServers: DamagedServers;
  readonly operatorClient: SimOperatorClient;
  /** Replaces the disk of a server by an empty one, unless too few intact copies of the data would be left. */
  readonly loseDisk: (server: SimServer) => void;
}

export class MembershipActions {
  readonly #cluster: SimCluster;
  readonly #damagedServers: DamagedServers;
  readonly #operatorClient: SimOperatorClient;
  readonly #loseDisk: MembershipActionsDependencies["loseDisk"];
  /** For each removed server, whether it has kept its old files or was given new ones. */
  readonly #oldOrNewFilesByRemovedServer = new Map<MemberId, "oldFiles" | "newFiles">();
  readonly #serversWithReplacedFiles = new Set<MemberId>();
  /** The term of the leader that made the latest change. */
  #termOfLastMembershipChange = Infinity;
  #isStopped = false;

  constructor({ cluster, damagedServers, operatorClient, loseDisk }: MembershipActionsDependencies) {
    this.#cluster = cluster;
    this.#loseDisk = loseDisk;
    this.#damagedServers = damagedServers;
    this.#operatorClient = operatorClient;
    if (cluster.settings.faults.includes("membership")) this.#runActionLoop().catch(cluster.fail);
  }

  /** Abandons all running membership actions, so that they kill no more servers and delete no more files. */
  stop(): void {
    this.#isStopped = true;
  }

  /** Starts a random membership action, concurrently with any that is in progress. */
  startRandomAction(): void {
    this.#runRandomAction().catch(this.#cluster.fail);
  }

  /** Runs random membership actions one after another, with pauses between them. */
  async #runActionLoop(): Promise<void> {
    const restUs = this.#cluster.random.pick([MAX_OPERATOR_PAUSE_US, 10 * MAX_OPERATOR_PAUSE_US]);
    for (;;) {
      await this.#sleepUpTo(restUs);
      await this.#runRandomAction();
    }
  }

  async #runRandomAction(): Promise<void> {
    const { random, servers } = this.#cluster;
    const leader = this.#operatorClient.findLeader();
    if (leader === null) return;
    const { configuration } = leader.node.status();
    const [outsider] = random.shuffle(servers.filter(({ id }) => findMemberById(configuration, id) === null));
    const [nonVoter] = random.shuffle(configuration.filter(({ voter }) => !voter));
    const members = servers.filter(({ id }) => findMemberById(configuration, id) !== null);
    const member = random.chance(0.3) ? leader.server : (random.shuffle(members)[0] ?? leader.server);
    const actions = [
      ...(outsider === undefined ? [] : [() => this.#addMember(outsider)]),
      ...(nonVoter === undefined
        ? []
        : [() => this.#changeMembershipWithRetries({ kind: "promote", id: nonVoter.id })]),
      () => this.#removeMember(member),
      () => this.#removeAndAddBack(member),
      () => this.#removeAndAddBack(member),
      () => this.#changeMembershipAcrossElection(member, outsider),
      // This usually tests membership changes too: `onFilesReplaced` removes the member and adds it back.
      async () => this.#loseDisk(member),
      async () => this.#loseDisk(member),
      async () => this.#loseDisk(member),
    ] as const;
    const [first] = random.shuffle(actions);
    await first?.();
  }

  /** Called when a server's damaged files have been replaced. Usually removes the server from the cluster and adds it back. */
  onFilesReplaced(server: SimServer): void {
    const { random, settings, fail } = this.#cluster;
    this.#serversWithReplacedFiles.add(server.id);
    if (!this.#isStopped && settings.faults.includes("membership") && random.chance(0.9))
      this.#removeAndAddBack(server).catch(fail);
  }

  async #removeMember({ id }: SimServer): Promise<boolean> {
    const { random, servers } = this.#cluster;
    const isRemoved = await this.#changeMembershipWithRetries({ kind: "remove", id });
    // Sometimes kill the removed server, as a frontend does with a server that it supervises.
    if (isRemoved && random.chance(0.5)) servers[id]?.kill();
    return isRemoved;
  }

  async #removeAndAddBack(server: SimServer): Promise<void> {
    if (this.#cluster.random.chance(0.3)) server.kill();
    const isRemoved = await this.#removeMember(server);
    await this.#sleepUpTo(MAX_OPERATOR_PAUSE_US);
    if (isRemoved) await this.#addMember(server);
    else server.start();
  }

  /** Adds a server as a non-voter, with its old files or with new ones, and usually promotes it. */
  async #addMember(server: SimServer): Promise<void> {
    const { random } = this.#cluster;
    const { id, state, address } = server;
    const needsNewFiles = state.kind === "empty" || state.kind === "refused" || random.chance(0.5);
    if (needsNewFiles && !(await this.#tryRecreateFilesOfRemovedServer(server))) return;
    // In 10 % of cases, do not start the server, to test adding a member that is down.
    if (!random.chance(0.1)) server.start();
    const isAdded = await this.#changeMembershipWithRetries({ kind: "add", id, address });
    if (isAdded && random.chance(0.8)) await this.#changeMembershipWithRetries({ kind: "promote", id });
  }

  /** Creates new files for a removed server, as `raftkv --join` does. Returns false if that is impossible now. */
  async #tryRecreateFilesOfRemovedServer(server: SimServer): Promise<boolean> {
    const { id } = server;
    if (this.#cluster.checks.configurationTracker.mayBecomeMember(id)) return false;
    server.removeFiles();
    if (!(await server.join())) return false;
    this.#damagedServers.delete(id);
    if (this.#oldOrNewFilesByRemovedServer.has(id)) this.#oldOrNewFilesByRemovedServer.set(id, "newFiles");
    return true;
  }

  /** Requests a membership change, disrupts the leader right afterwards, and requests another change from the next leader. */
  async #changeMembershipAcrossElection(member: SimServer, outsider: SimServer | undefined): Promise<void> {
    const { random, servers } = this.#cluster;
    const first: MembershipChange = { kind: "remove", id: member.id };
    void this.#operatorClient.callLeader((server) => {
      this.#scheduleUnlessStopped(random.intSkewedToMin(0, MAX_FAULT_DELAY_AFTER_CONF_CHANGE_US), () =>
        this.#disruptLeader(server),
      );
      return this.#askServerToChangeMembership(server, first);
    });
    await this.#sleepUpTo(2 * MIN_LEADER_OUTAGE_US);
    if (outsider !== undefined && random.chance(0.5)) await this.#addMember(outsider);
    else await this.#removeAndAddBack(random.pick(servers));
  }

  /** Kills, pauses or cuts off a leader for a while. */
  #disruptLeader(leader: SimServer): void {
    const { random, network, servers } = this.#cluster;
    const absenceUs = random.int(MIN_LEADER_OUTAGE_US, MAX_LEADER_OUTAGE_US);
    switch (random.pick(["kill", "pause", "cut"])) {
      case "kill":
        leader.kill();
        return this.#scheduleUnlessStopped(absenceUs, () => leader.start());
      case "pause":
        leader.pause();
        return this.#scheduleUnlessStopped(absenceUs, () => leader.resume());
      case "cut":
        network.cutBothWays(leader, servers);
        this.#scheduleUnlessStopped(absenceUs, () => network.heal());
    }
  }

  /**
   * Retries a membership change until it succeeds, is refused permanently, or has been tried `MAX_CONF_CHANGE_ATTEMPTS` times.
   * Resolves to whether the change is known to be in effect.
   */
  async #changeMembershipWithRetries(change: MembershipChange): Promise<boolean> {
    for (let attempt = 0; attempt < MAX_CONF_CHANGE_ATTEMPTS; attempt += 1) {
      if (attempt > 0) await this.#sleepUpTo(MAX_CONF_CHANGE_RETRY_DELAY_US);
      const outcome = await this.#operatorClient.callLeader((server) =>
        this.#askServerToChangeMembership(server, change),
      );
      if (outcome?.kind === "done") return true;
      if (outcome?.kind !== "refused") continue;
      if (!RETRYABLE_REFUSALS.has(outcome.why))
        return outcome.why === REFUSALS_THAT_MEAN_ALREADY_DONE[change.kind];
    }
    return false;
  }

  /**
   * Requests a membership change from `server`. Resolves to null without asking if too few intact copies of the data
   * would remain.
   */
  async #askServerToChangeMembership(
    server: SimServer,
    change: MembershipChange,
  ): Promise<ConfigurationChangeOutcome | null> {
    const { random, checks, recordTraceEvent } = this.#cluster;
    const { configuration = [], currentTerm = 0 } = server.node?.status() ?? {};
    if (!this.#damagedServers.hasIntactMajority(configurationAfter(configuration, change))) return null;
    const answer = checks.membershipResponseChecker.requestChange(server, change);
    // Sometimes another operator asks for another change at the same time.
    const other: MembershipChange = { kind: "remove", id: server.id };
    const isRivalled =
      random.chance(0.1) && this.#damagedServers.hasIntactMajority(configurationAfter(configuration, other));
    const rival = isRivalled ? checks.membershipResponseChecker.requestChange(server, other) : null;
    const outcome = await answer;
    const why = outcome !== null && "why" in outcome ? ` (${outcome.why})` : "";
    const what = `asks server ${server.id} to ${change.kind} server ${change.id}: ${outcome?.kind}${why}`;
    recordTraceEvent({ subject: "operator", what });
    if (outcome?.kind === "done") this.#recordCompletedChange(change, server, currentTerm);
    await rival;
    return outcome;
  }

  #recordCompletedChange({ kind, id }: MembershipChange, leader: SimServer, term: number): void {
    const { faultCounter, servers } = this.#cluster;
    faultCounter.increment(FAULT_KIND_BY_CHANGE[kind]);
    if (term > this.#termOfLastMembershipChange) faultCounter.increment("changeNextLeader");
    this.#termOfLastMembershipChange = term;
    if (kind === "remove") {
      if (id === leader.id) faultCounter.increment("leaderRemoved");
      if (servers[id]?.node === null) faultCounter.increment("removedWhileDown");
      if (this.#serversWithReplacedFiles.delete(id)) faultCounter.increment("replacedRemoved");
      this.#oldOrNewFilesByRemovedServer.set(id, "oldFiles");
    } else if (kind === "add" && this.#oldOrNewFilesByRemovedServer.has(id)) {
      faultCounter.increment(
        this.#oldOrNewFilesByRemovedServer.get(id) === "newFiles" ? "readdedNewFiles" : "readdedOldFiles",
      );
      this.#oldOrNewFilesByRemovedServer.delete(id);
    }
  }

  /** Resolves after a random delay. Never resolves if `stop` is called first. */
  #sleepUpTo(maxUs: number): Promise<void> {
    return new Promise((resolve) =>
      this.#scheduleUnlessStopped(this.#cluster.random.intSkewedToMin(0, maxUs), resolve),
    );
  }

  #scheduleUnlessStopped(delayUs: number, action: () => void): void {
    this.#cluster.timeline.schedule(delayUs, () => {
      if (!this.#isStopped) action();
    });
  }
}

/** Returns the configuration after a change, for counting voters. Ignores "add", because a new member is a non-voter. */
function configurationAfter(configuration: Configuration, { kind, id }: MembershipChange): Configuration {
  if (kind === "add") return configuration;
  if (kind === "remove") return configuration.filter((member) => member.id !== id);
  return configuration.map((member) => (member.id === id ? { ...member, voter: true } : member));
}
