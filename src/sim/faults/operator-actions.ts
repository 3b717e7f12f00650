/**
 * What operators do while random faults happen: they add, promote and remove servers, and transfer leadership.
 * Each request goes to a server that claims to lead. The request is subject to network latency, and may fail.
 */
import { RaftKvError } from "../../base/errors.ts";
import { check } from "../checks/violation.ts";
import type { SimCluster } from "../world/cluster.ts";
import type { SimServer } from "../world/server.ts";
import type { DamagedServers } from "./file-damage.ts";
import { SimOperatorClient } from "./leader-calls.ts";
import { MembershipActions } from "./membership-actions.ts";

export class OperatorActions {
  readonly #cluster: SimCluster;
  readonly #operatorClient: SimOperatorClient;
  readonly #membershipActions: MembershipActions;

  /** `loseDisk` replaces the disk of a server by an empty one, if the cluster can do without its data. */
  constructor(cluster: SimCluster, damaged: DamagedServers, loseDisk: (server: SimServer) => void) {
    this.#cluster = cluster;
    this.#operatorClient = new SimOperatorClient(cluster);
    this.#membershipActions = new MembershipActions({
      cluster,
      damagedServers: damaged,
      operatorClient: this.#operatorClient,
      loseDisk,
    });
  }

  /** Abandons all actions in progress. The operator sends no more calls, and receives no more responses. */
  stop(): void {
    this.#operatorClient.stop();
    this.#membershipActions.stop();
  }

  /** Whether an operator's call is still pending at a running server. */
  get hasPendingCall(): boolean {
    return this.#operatorClient.hasPendingCall;
  }

  /** Starts a random membership change, if a server claims to lead. */
  changeMembership(): void {
    this.#membershipActions.startRandomAction();
  }

  /** Asks a leader to transfer leadership. The request usually names a random target; otherwise the leader chooses one. */
  transferLeadership(): void {
    const { random, faultCounter, servers, recordTraceEvent } = this.#cluster;
    const to = random.chance(0.3) ? null : random.pick(servers).id;
    void this.#operatorClient.callLeader(async ({ id }, node) => {
      const outcome = await node.transferLeadership(to);
      check("Leadership transfer", outcome.kind !== "done" || outcome.leaderId !== id, () => {
        return `server ${id} reports that it has transferred leadership, and leads again`;
      });
      const what = `asks for a transfer of leadership to server ${to ?? "(any)"}: ${outcome.kind}`;
      recordTraceEvent({ subject: "operator", what });
      if (outcome.kind === "done") faultCounter.increment("transferDone");
    });
  }

  /**
   * Requests a snapshot from a running server, and checks that it contains everything that the server has applied. A
   * leader's snapshot must also contain every acknowledged write.
   */
  requestSnapshot({ id, node, isPaused }: SimServer): boolean {
    const { checks, fail } = this.#cluster;
    if (node === null || isPaused) return false;
    const acknowledged =
      node.status().role === "leader" ? checks.clientResponseChecker.highestIndexAckedToClients : 0;
    const before = Math.max(node.appliedIndex, acknowledged);
    node.maintenance
      .takeSnapshot()
      .then(({ position }) => checks.clientResponseChecker.checkRead(id, before, position.index))
      .catch((error: unknown) => {
        if (!(error instanceof RaftKvError)) fail(error);
      });
    return true;
  }

  /** Called when a server's damaged files have been replaced. */
  onFilesReplaced(server: SimServer): void {
    this.#cluster.faultCounter.increment("serverReplaced");
    this.#membershipActions.onFilesReplaced(server);
  }
}
