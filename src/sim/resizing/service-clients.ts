/**
 * Clients that call any pod, ready or not. They accept responses with any cluster id, so they can detect a split brain,
 * in which two clusters acknowledge writes.
 */
import { check } from "../checks/violation.ts";
import type { OutcomeCounts } from "../lifecycle/clients.ts";
import { valueForWriteId } from "../lifecycle/ledger.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import { RevisionMeanings } from "../lifecycle/revision-meanings.ts";
import { etcdClusterIdOfResponse, type ClusterSite } from "../lifecycle/site.ts";
import { parseKeyValueFields, etcdRequest } from "../world/clients/etcd-messages.ts";

const MAX_THINK_TIME_MS = 800;

export class StatefulSetClients {
  /**
   * Whether a write may be acknowledged with a cluster id not seen before. That is allowed once at the bootstrap, and
   * once after an operator requests a recovery.
   */
  expectsNewCluster = true;
  readonly #revisionMeanings: RevisionMeanings;
  readonly #site: ClusterSite;
  readonly #outcomeCounts: OutcomeCounts;
  /** The ids of the clusters that have acknowledged a write, the current one last. */
  readonly #seenClusterIds: bigint[] = [];
  #writeCount = 0;

  constructor(site: ClusterSite, outcomes: OutcomeCounts) {
    this.#site = site;
    this.#outcomeCounts = outcomes;
    this.#revisionMeanings = new RevisionMeanings(site);
  }

  /** Writes to random pods until the simulation ends. */
  async run(): Promise<never> {
    const { random, fail } = this.#site.environment;
    for (;;) {
      await this.#site.sleep(random.int(5, MAX_THINK_TIME_MS));
      const pod = random.shuffle(this.#site.machines).find(({ isServing }) => isServing);
      if (pod !== undefined) this.put(pod).catch(fail);
    }
  }

  /** Puts a new key, and resolves to whether the put was acknowledged. */
  async put(pod: SimMachine): Promise<boolean> {
    const write = (this.#writeCount += 1);
    const put = etcdRequest("KV/Put", [1, `key${write}`], [2, valueForWriteId(write)]);
    const answer = await this.#site.callEtcdApi(pod, put, this.#site.authenticator.dialer);
    this.#outcomeCounts[typeof answer === "string" ? "unknown" : "done"] += 1;
    if (typeof answer === "string") return false;
    const cluster = etcdClusterIdOfResponse(answer);
    if (this.expectsNewCluster && !this.#seenClusterIds.includes(cluster)) {
      this.#seenClusterIds.push(cluster);
      this.expectsNewCluster = false;
    }
    check("One cluster", cluster === this.#seenClusterIds.at(-1), () => {
      const which = this.#seenClusterIds.includes(cluster) ? "was replaced" : "nobody has ordered";
      return `${pod.host} acknowledges a write in a cluster that ${which}`;
    });
    this.#site.ledgerOfWrites.acknowledgedWriteIds.push(write);
    await this.#revisionMeanings.checkPut(pod, answer);
    return true;
  }

  /** Reads all keys from the pod, and checks that no acknowledged write is missing. Resolves to false if the read fails. */
  async verifyAllWrites(pod: SimMachine): Promise<boolean> {
    const expected = [...this.#site.ledgerOfWrites.acknowledgedWriteIds];
    const answer = await this.#site.callEtcdApi(pod, etcdRequest("KV/Range", [1, "key"], [2, "kez"]));
    this.#outcomeCounts[typeof answer === "string" ? "failed" : "done"] += 1;
    if (typeof answer === "string") return false;
    const found = new Set(answer.repeatedMessageField(2).map((pair) => parseKeyValueFields(pair).value));
    const missing = expected.filter((write) => !found.has(valueForWriteId(write)));
    check("Linearizable reads", missing.length === 0, () => {
      return `a read at ${pod.host} lacks the acknowledged writes ${missing.join(", ")}`;
    });
    return true;
  }
}
