/**
 * What operators do while random faults happen: they add, promote, remove and replace servers, and transfer leadership.
 * Each request goes to a server that claims to lead, takes its time on the network, and may fail.
 */
import { RaftKvError } from "../../base/errors.ts";
import { isSameConfiguration, memberOf, votersOf } from "../../engine/raft/configuration.ts";
import type { ServerId } from "../../engine/raft/entry.ts";
import type { RaftStatus } from "../../engine/raft/raft.ts";
import { MIN_SERVERS_TO_REPLACE_ONE } from "../settings.ts";
import { check } from "../checks/violation.ts";
import type { SimCluster } from "../world/cluster.ts";
import type { SimServer } from "../world/server.ts";
import type { DamagedServers } from "./file-damage.ts";
import { LeaderCalls } from "./leader-calls.ts";
import { MembershipActions } from "./membership-actions.ts";

/** How long it takes to replace a server, at most. */
const REPLACEMENT_US = 50_000;

export class OperatorActions {
  readonly #cluster: SimCluster;
  readonly #leaders: LeaderCalls;
  readonly #membership: MembershipActions;
  readonly #replacing = new Set<ServerId>();

  /** `loseDisk` replaces the disk of a server by an empty one, if the cluster can do without its data. */
  constructor(cluster: SimCluster, damaged: DamagedServers, loseDisk: (server: SimServer) => void) {
    this.#cluster = cluster;
    this.#leaders = new LeaderCalls(cluster);
    this.#membership = new MembershipActions({ cluster, damaged, leaders: this.#leaders, loseDisk });
  }

  /** Starts no new actions. */
  end(): void {
    this.#leaders.end();
    this.#membership.end();
  }

  /** Whether a running server has not answered yet, or a server is about to be replaced. */
  get isBusy(): boolean {
    return this.#replacing.size > 0 || this.#leaders.isPending;
  }

  /** Starts a random membership change, if a server claims to lead. */
  changeMembership(): void {
    this.#membership.begin();
  }

  /** Asks a leader to transfer leadership, mostly to a certain server. */
  transferLeadership(): void {
    const { random, faults, servers, record } = this.#cluster;
    const to = random.chance(0.3) ? null : random.pick(servers).id;
    void this.#leaders.ask(async ({ id }, node) => {
      const outcome = await node.transferLeadership(to);
      check("Leadership transfer", outcome.kind !== "done" || outcome.leaderId !== id, () => {
        return `server ${id} reports that it has transferred leadership, and leads again`;
      });
      const what = `asks for a transfer of leadership to server ${to ?? "(any)"}: ${outcome.kind}`;
      record({ subject: "operator", what });
      if (outcome.kind === "done") faults.count("transferDone");
    });
  }

  /**
   * Requests a snapshot from a running server. It must contain everything that the server has applied; the leader's also
   * everything that was acknowledged anywhere.
   */
  requestSnapshot({ id, node, isPaused }: SimServer): boolean {
    const { checks, fail } = this.#cluster;
    if (node === null || isPaused) return false;
    const acknowledged = node.status().role === "leader" ? checks.answers.acknowledgedIndex : 0;
    const before = Math.max(node.appliedIndex, acknowledged);
    node
      .takeSnapshot()
      .then(({ position }) => checks.answers.answeringRead(id, before, position.index))
      .catch((error: unknown) => {
        if (!(error instanceof RaftKvError)) fail(error);
      });
    return true;
  }

  /**
   * Replaces a server that refused to start, as `raftkv replace` does: asks all other members for their terms and their
   * configuration, which must be the same. Returns false if that is impossible now, or unnecessary.
   */
  replace(server: SimServer): boolean {
    const { random, timeline, faults } = this.#cluster;
    if (server.state.kind !== "refused" || this.#replacing.has(server.id)) return false;
    const others = this.#otherMembers(server.id);
    const [first] = others ?? [];
    if (others === null || first === undefined) return false;
    const highestTerm = Math.max(...others.map(({ currentTerm }) => currentTerm));
    const membersFrom = Math.max(...others.map(({ configurationIndex }) => configurationIndex));
    this.#replacing.add(server.id);
    timeline.schedule(random.skewed(0, REPLACEMENT_US), () => {
      this.#replacing.delete(server.id);
      if (server.state.kind !== "refused") return;
      server.replace(highestTerm, first.configuration, membersFrom);
      faults.count("serverReplaced");
      this.#membership.replaced(server);
    });
    return true;
  }

  /** Returns the status of every other member; null if one does not answer, abstains or has another configuration. */
  #otherMembers(id: ServerId): readonly RaftStatus[] | null {
    const answers = this.#cluster.servers.flatMap(({ node, isPaused }) =>
      node === null || isPaused ? [] : [node.status()],
    );
    const leader = answers.find(({ role }) => role === "leader") ?? answers[0];
    if (leader === undefined) return null;
    const { configuration } = leader;
    if (memberOf(configuration, id) === null) return null;
    if (votersOf(configuration).length < MIN_SERVERS_TO_REPLACE_ONE) return null;
    const others = answers.filter(
      (status) => status.id !== id && memberOf(configuration, status.id) !== null,
    );
    const agree = others.every(
      (status) => !status.abstains && isSameConfiguration(status.configuration, configuration),
    );
    return agree && others.length === configuration.length - 1 ? others : null;
  }
}
