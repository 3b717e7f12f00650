/** Checks at the clients that a revision keeps its one meaning across restores, forced starts and starts from copies (rule B2). */
import type { ProtoFields } from "../../base/protobuf/proto-fields.ts";
import { check } from "../checks/violation.ts";
import { COMPACTED_MESSAGE } from "../model/evaluation.ts";
import { etcdRequest, parseResponseHeader } from "../world/clients/etcd-messages.ts";
import type { SimMachine } from "./machine.ts";
import { etcdClusterIdOfResponse, type ClusterSite } from "./site.ts";

/** More than the writes of a run, and less than the smallest jump. */
const MAX_STEP_WITHOUT_JUMP = 100_000;

type Expectation = "aboveAllKnown" | "withoutJump";

export class RevisionMeanings {
  readonly #site: ClusterSite;
  /** The highest revision that each cluster has acknowledged, the oldest cluster first. */
  readonly #highestByCluster = new Map<bigint, number>();
  #expected: { readonly kind: Expectation; readonly known: number } | null = null;

  constructor(site: ClusterSite) {
    this.#site = site;
  }

  /** Says how the revisions must go on when members start from copies, until `null` ends that check. */
  expectNextRevision(kind: Expectation | null): void {
    this.#expected = kind && { kind, known: Math.max(0, ...this.#highestByCluster.values()) };
  }

  /**
   * Checks that the revision of an acknowledged put is above those of all former clusters. After a cluster's first put,
   * also checks that a client that knows a former cluster's revision gets an error.
   */
  async checkPut(machine: SimMachine, answer: ProtoFields): Promise<void> {
    const cluster = etcdClusterIdOfResponse(answer);
    const { revision } = parseResponseHeader(answer);
    this.#checkExpectation(machine, revision);
    const highest = this.#highestByCluster.get(cluster);
    // If the operator has given up all other writes, this cluster has begun without data, at revision 1.
    if (highest === undefined && this.#site.ledgerOfWrites.acknowledgedWriteIds.length === 1)
      this.#highestByCluster.clear();
    this.#highestByCluster.set(cluster, Math.max(revision, highest ?? 0));
    const clusters = [...this.#highestByCluster];
    const formerClusters = clusters.slice(
      0,
      clusters.findIndex(([id]) => id === cluster),
    );
    if (formerClusters.length === 0) return;
    const known = Math.max(...formerClusters.map(([, each]) => each));
    check("Revisions", revision > known, () => {
      return `${machine.host} gives out revision ${revision}, but a former cluster has reached ${known}`;
    });
    if (highest === undefined) await this.#checkReadIsRefused(machine, cluster, known);
  }

  #checkExpectation({ host }: SimMachine, revision: number): void {
    if (this.#expected === null) return;
    const { kind, known } = this.#expected;
    const hasJumped = revision > known + MAX_STEP_WITHOUT_JUMP;
    check("Revisions", hasJumped === (kind === "aboveAllKnown"), () => {
      return `after a start from copies, ${host} gives out revision ${revision}. Clients know ${known}, and expect one ${kind}`;
    });
  }

  async #checkReadIsRefused(machine: SimMachine, cluster: bigint, revision: number): Promise<void> {
    const read = await this.#site.callEtcdApi(machine, etcdRequest("KV/Range", [1, "any"], [4, revision]));
    const isServed = typeof read !== "string" && etcdClusterIdOfResponse(read) === cluster;
    check("Revisions", !isServed, () => {
      return `${machine.host} serves revision ${revision} of a former cluster, instead of "${COMPACTED_MESSAGE}"`;
    });
  }
}
