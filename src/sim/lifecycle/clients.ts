/**
 * Clients that check the cluster as a black box. Each checked key is written only once. After that write is
 * acknowledged, every linearizable read of the key must return the written value.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import { methodPathsWhere } from "../../net/methods.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { services } from "../../net/wire/definition.ts";
import { hasRoomForLargeAnswers } from "../checks/memory-waits.ts";
import { check } from "../checks/violation.ts";
import type { KeyValue } from "../model/key-history.ts";
import { parseKeyValueFields, etcdRequest } from "../world/clients/etcd-messages.ts";
import { valueForWriteId } from "./ledger.ts";
import type { SimMachine } from "./machine.ts";
import { RevisionMeanings } from "./revision-meanings.ts";
import type { ClusterSite } from "./site.ts";

/** Each read has its own connection, and a member with little memory closes some of several hundred. */
const MAX_READS_AT_ONCE = 64;

/** About 60 KB, which fit the smallest budget together with their copy in the socket's buffer. */
const MAX_KEYS_PER_SMALL_RANGE = 300;

const MAX_THINK_TIME_MS = 400;
/**
 * The simulator checks that these peer RPCs refuse anonymous callers. Three RPCs are left out:
 * - Claim, because a member without files accepts it from anyone.
 * - Admit and Restore, because a member without --auto-join refuses them for every caller, so a refusal proves nothing.
 */
const PEER_ONLY_PATHS = methodPathsWhere(
  ({ requiredPrivilege }, path) => requiredPrivilege === "raft" && !/\/(?:Claim|Admit|Restore)$/.test(path),
);

export interface OutcomeCounts {
  done: number;
  unknown: number;
  failed: number;
}

export class WorkloadClients {
  /** While this is false, the clients send no writes. The members' logs then stop growing, and no checkpoints are taken. */
  shouldWrite = true;
  readonly #site: ClusterSite;
  readonly #outcomeCounts: OutcomeCounts;
  readonly revisionMeanings: RevisionMeanings;
  #writeCount = 0;

  constructor(site: ClusterSite, outcomes: OutcomeCounts) {
    this.#site = site;
    this.#outcomeCounts = outcomes;
    this.revisionMeanings = new RevisionMeanings(site);
  }

  /** Sends reads and writes to random members until the simulation ends. */
  async run(): Promise<never> {
    const site = this.#site;
    const { random, fail } = site.environment;
    for (;;) {
      await site.sleep(this.shouldWrite ? random.intSkewedToMin(5, MAX_THINK_TIME_MS) : MAX_THINK_TIME_MS);
      const machine = random.pick(site.machines);
      const { acknowledgedWriteIds } = site.ledgerOfWrites;
      const write = acknowledgedWriteIds.at(-1 - random.intSkewedToMin(0, acknowledgedWriteIds.length));
      if (random.chance(0.5)) {
        if (this.shouldWrite) this.put(machine).catch(fail);
      } else if (random.chance(0.3)) {
        // Overwrite one key repeatedly, to trigger garbage collection of value segments.
        if (this.shouldWrite)
          void site.callEtcdApi(machine, etcdRequest("KV/Put", [1, "churn"], [2, "x".repeat(600)]));
      } else if (write !== undefined) this.#readAndVerify(machine, write).catch(fail);
      const waiting = site.machines.find(
        ({ isServing, address }) => !isServing && site.network.ports.has(address),
      );
      if (site.isAuthEnabled && random.chance(waiting ? 0.3 : 0.01))
        this.#checkAnonymousCallsFail(waiting ?? machine).catch(fail);
    }
  }

  /** Puts a new key, and resolves to whether the put was acknowledged. */
  async put(machine: SimMachine): Promise<boolean> {
    const write = (this.#writeCount += 1);
    const answer = await this.#site.callEtcdApi(
      machine,
      etcdRequest("KV/Put", [1, keyOfWrite(write)], [2, valueForWriteId(write)]),
    );
    const isDone = this.#site.isFromExpectedCluster(answer);
    this.#outcomeCounts[isDone ? "done" : "unknown"] += 1;
    if (!isDone) return false;
    this.#site.ledgerOfWrites.acknowledgedWriteIds.push(write);
    await this.revisionMeanings.checkPut(machine, answer);
    return true;
  }

  /**
   * Reads and checks all acknowledged writes, except those whose every copy was destroyed. Resolves to false if the
   * member does not answer.
   */
  async verifyAllWrites(machine: SimMachine): Promise<boolean> {
    const { acknowledgedWriteIds } = this.#site.ledgerOfWrites;
    const lost = this.#site.ledgerOfWrites.unreadableWrites();
    if (lost.size === 0) return this.#verifyByRanges(machine, acknowledgedWriteIds);
    const writes = acknowledgedWriteIds.filter((write) => !lost.has(write));
    while (writes.length > 0) {
      const reads = writes.splice(0, MAX_READS_AT_ONCE).map((write) => this.#readAndVerify(machine, write));
      if (!(await Promise.all(reads)).every(Boolean)) return false;
    }
    return true;
  }

  /** Resolves to whether a machine is a voter, returns all acknowledged writes, and accepts a new one. */
  async votesAndServesAllWrites(machine: SimMachine): Promise<boolean> {
    return (
      (await this.#site.isEligibleToVote(machine)) &&
      (await this.verifyAllWrites(machine)) &&
      this.put(machine)
    );
  }

  /** The member cuts the pages, because it may have far more keys than `writes`, such as those that a recovery has spared. */
  async #verifyByRanges(machine: SimMachine, writes: readonly number[]): Promise<boolean> {
    const expected = [...writes];
    const limit = hasRoomForLargeAnswers(this.#site.environment.settings) ? 0 : MAX_KEYS_PER_SMALL_RANGE;
    const pairs: KeyValue[] = [];
    for (let from = "key"; ; from = `${pairs.at(-1)?.key}\0`) {
      const page = await this.#readRange(machine, from, "kez", limit);
      if (page === null) return false;
      pairs.push(...page);
      if (limit === 0 || page.length < limit) break;
    }
    checkHasWrites(machine, pairs, expected);
    return true;
  }

  async #readAndVerify(machine: SimMachine, write: number): Promise<boolean> {
    const pairs = await this.#readRange(machine, keyOfWrite(write), "", 0);
    if (pairs !== null) checkHasWrites(machine, pairs, [write]);
    return pairs !== null;
  }

  /** Resolves to null if the member does not answer. A `limit` of 0 means none. */
  async #readRange(
    machine: SimMachine,
    key: string,
    end: string,
    limit: number,
  ): Promise<readonly KeyValue[] | null> {
    const answer = await this.#site.callEtcdApi(
      machine,
      etcdRequest("KV/Range", [1, key], [2, end], [3, limit]),
    );
    const isDone = this.#site.isFromExpectedCluster(answer);
    this.#outcomeCounts[isDone ? "done" : "failed"] += 1;
    return isDone ? answer.repeatedMessageField(2).map(parseKeyValueFields) : null;
  }

  /** Calls every peer RPC, and a Range, without credentials. None may succeed, whatever state the member is in. */
  async #checkAnonymousCallsFail(machine: SimMachine): Promise<void> {
    const site = this.#site;
    const { expectedClusterId, authenticator } = site;
    // Skip a member without files. Users are stored in those files, so the member cannot be expected to demand a login.
    if (!machine.drive.volume.hasMemberFiles || !(machine.hasStartedWithFiles || machine.isServing)) return;
    const client = new RpcClient("KeyValueStore", machine.address, authenticator.dialer);
    const fields = { clusterId: expectedClusterId, to: site.machines.indexOf(machine), name: "state" };
    const calls = Object.entries(services.KeyValueStore).filter(([, { path }]) => PEER_ONLY_PATHS.has(path));
    await Promise.all(
      calls.map(async ([method]) => {
        const answer = await client.call(method as "ReadFile", fields, 1000).catch(nullIfRaftKvError);
        check("Users", answer === null, () => `${machine.host} answers ${method} without a login`);
      }),
    );
    const read = await site.callEtcdApi(
      machine,
      etcdRequest("KV/Range", [1, "key"], [2, "kez"], [7, 1]),
      authenticator.dialer,
    );
    check(
      "Users",
      !site.isFromExpectedCluster(read) || read.repeatedMessageField(2).length === 0,
      () => `${machine.host} returns keys without a login`,
    );
  }
}

function checkHasWrites(machine: SimMachine, pairs: readonly KeyValue[], expected: readonly number[]): void {
  const found = new Map(pairs.map(({ key, value }) => [key, value]));
  const missing = expected.filter((write) => found.get(keyOfWrite(write)) !== valueForWriteId(write));
  check("Linearizable reads", missing.length === 0, () => {
    return `a read at ${machine.host} lacks the acknowledged writes ${missing.join(", ")}`;
  });
}

function keyOfWrite(write: number): string {
  return `key${write}`;
}
