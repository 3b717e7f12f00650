/** Checks at the clients that a revision keeps its one meaning across restores and forced starts (rule B2). */
import type { ProtoFields } from "../../base/protobuf/proto-fields.ts";
import { check } from "../checks/violation.ts";
import { COMPACTED_MESSAGE } from "../model/evaluation.ts";
import { etcdRequest, parseResponseHeader } from "../world/clients/etcd-messages.ts";
import type { SimMachine } from "./machine.ts";
import { etcdClusterIdOfResponse, type ClusterSite } from "./site.ts";

export class RevisionMeanings {
  readonly #site: ClusterSite;
  /** The highest revision that each cluster has acknowledged, the oldest cluster first. */
  readonly #highestByCluster = new Map<bigint, number>();

  constructor(site: ClusterSite) {
    this.#site = site;
  }

  /**
   * Checks that the revision of an acknowledged put is above those of all former clusters. After a cluster's first put,
   * also checks that a client that knows a former cluster's revision gets an error.
   */
  async checkPut(machine: SimMachine, answer: ProtoFields): Promise<void> {
    const cluster = etcdClusterIdOfResponse(answer);
    const { revision } = parseResponseHeader(answer);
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

  async #checkReadIsRefused(machine: SimMachine, cluster: bigint, revision: number): Promise<void> {
    const read = await this.#site.callEtcdApi(machine, etcdRequest("KV/Range", [1, "any"], [4, revision]));
    const isServed = typeof read !== "string" && etcdClusterIdOfResponse(read) === cluster;
    check("Revisions", !isServed, () => {
      return `${machine.host} serves revision ${revision} of a former cluster, instead of "${COMPACTED_MESSAGE}"`;
    });
  }
}
