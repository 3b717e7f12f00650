/** The clients of a standby simulation. They write to the source cluster, and check the standby's responses. */
import { crc32 } from "node:zlib";
import { requireDefined } from "../../base/assert.ts";
import type { Field } from "../../base/protobuf/message-writer.ts";
import { check } from "../checks/violation.ts";
import type { OutcomeCounts } from "../lifecycle/clients.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import {
  compactionRequest,
  leaseGrantRequest,
  parseResponseHeader,
  leaseKeepAliveRequest,
  parseKeyValueFields,
  nestedField,
  etcdRequest,
  leaseRevokeRequest,
  parseLeaseTtl,
  type SimEtcdRequest,
} from "../world/clients/etcd-messages.ts";
import { wallTimeWithoutDriftMs } from "../world/os/host-process.ts";
import type { StandbyChecker } from "./standby-checker.ts";

/** An emptied source cannot write its way up to a standby that has copied the jump of a restore. */
const MAX_REVISIONS_TO_WRITE = 1_000_000;
const PROTO_FIELDS_SELECTING_ALL_KEYS: readonly Field[] = [
  [1, "\0"],
  [2, "\0"],
];
const PROTO_FIELD_SETTING_SERIALIZABLE: Field = [7, 1];
/** The id of a lease whose TTL outlasts the run. */
const LONG_LIVED_LEASE_ID = 99n;

export class StandbyWorkload {
  /** The keys whose writes the source has acknowledged, and which the workload never deletes. */
  keysThatMustSurvive: string[] = [];
  /** Whether the workload adds and deletes users. This is off during a takeover, when operators are told not to change users. */
  mayChangeUsers = true;
  readonly #source: ClusterSite;
  readonly #standby: ClusterSite;
  readonly #checker: StandbyChecker;
  readonly #outcomeCounts: OutcomeCounts;
  #lastUniqueSuffix = 0;
  /** The revision of the last acknowledged change. */
  #lastAcknowledgedRevision = 1;
  /**
   * The workload keeps sending requests that a standby must refuse. This is the request that was in flight when the
   * standby took over. Unlike the others, it is allowed to take effect.
   */
  #unansweredRequestAtTakeover: SimEtcdRequest | null = null;

  constructor(source: ClusterSite, standby: ClusterSite, witness: StandbyChecker, outcomes: OutcomeCounts) {
    this.#checker = witness;
    [this.#source, this.#standby, this.#outcomeCounts] = [source, standby, outcomes];
  }

  async sendRandomWrites(): Promise<void> {
    const { random } = this.#source.environment;
    const calls: Promise<boolean>[] = [];
    for (let left = random.int(3, 12); left > 0; left--) {
      calls.push(
        random.chance(0.1) ? this.putPermanentKey() : this.#writeToSource(this.#randomWriteRequest()),
      );
      await this.#source.sleep(random.intSkewedToMin(2, 150));
    }
    await Promise.all(calls);
  }

  async putPermanentKey(): Promise<boolean> {
    const key = `kept${(this.#lastUniqueSuffix += 1)}`;
    const isDone = await this.#writeToSource(etcdRequest("KV/Put", [1, key], [2, key]));
    if (isDone) this.keysThatMustSurvive.push(key);
    return isDone;
  }

  /** Adds a user at the source. That creates no revision, and succeeds even while the source is fenced. */
  addUser(): Promise<boolean> {
    return this.#writeToSource(
      etcdRequest("Auth/UserAdd", [1, `late${(this.#lastUniqueSuffix += 1)}`], nestedField(3, [1, 1])),
    );
  }

  /** Grants a lease without keys at the source. It causes no event, so the standby's agent cannot learn of it by watching. */
  grantKeylessLease(): Promise<boolean> {
    return this.#writeToSource(leaseGrantRequest(BigInt(100 + (this.#lastUniqueSuffix += 1)), 600));
  }

  /** Overwrites one key until the source has this revision. */
  writeUntilRevision(revision: number): Promise<void> {
    const put = (): Promise<boolean> =>
      this.#writeToSource(etcdRequest("KV/Put", [1, "hot1"], [2, `value${(this.#lastUniqueSuffix += 1)}`]));
    return this.#source.requireEventually(`the source has revision ${revision}`, async () => {
      while (await put()) {
        const missing = revision - this.#lastAcknowledgedRevision;
        if (missing <= 0 || missing > MAX_REVISIONS_TO_WRITE) return true;
      }
      return false;
    });
  }

  grantLongLivedLease(): Promise<boolean> {
    return this.#writeToSource(leaseGrantRequest(LONG_LIVED_LEASE_ID, 3600));
  }

  /**
   * Tries to renew the lease `LONG_LIVED_LEASE_ID` at the source. The fence does not block renewals. Rejects with Violation
   * if the renewal succeeds after the standby has taken over.
   */
  async renewLongLivedLease(): Promise<void> {
    const { isStandbyOpenForWrites } = this.#checker;
    const answer = await this.#source.callEtcdApi(
      this.#source.machines[0],
      leaseKeepAliveRequest(LONG_LIVED_LEASE_ID),
    );
    const isRenewed = typeof answer !== "string" && parseLeaseTtl(answer) > 0;
    check(
      "Leases",
      !(isStandbyOpenForWrites && isRenewed),
      () => "the source renews a lease after the standby has opened",
    );
  }

  /**
   * Checks that the takeover restarted every lease with its full TTL. This is required because a client may have
   * renewed the lease just before the source stopped.
   */
  async checkLeaseTtlsWereReset(): Promise<void> {
    const site = this.#standby;
    const { atMs, ttls } = requireDefined(this.#checker.leasesAtTakeover, "the standby has opened");
    for (const [id, ttl] of ttls) {
      const revocation = leaseRevokeRequest(id);
      const racing = this.#unansweredRequestAtTakeover;
      if (racing?.method === revocation.method && racing.body.equals(revocation.body)) continue;
      await site.requireEventually(`the TTL of lease ${id} is known`, async () => {
        const answer = await site.callEtcdApi(
          site.machines[0],
          etcdRequest("Lease/LeaseTimeToLive", [1, id]),
        );
        if (typeof answer === "string") return false;
        const left = Number(BigInt.asIntN(64, answer.bigIntegerField(3)));
        const passed = ((1 + site.environment.settings.clockDrift) * (site.clock.nowMs() - atMs)) / 1000;
        // `left` can be up to one second too low: the server rounds it down, and reports -1 instead of 0 for an expired
        // lease.
        check("Leases", left + 1 >= ttl - passed, () => {
          return `lease ${id} has ${left} of ${ttl} s left, ${passed} s after the opening`;
        });
        return true;
      });
    }
  }

  compact(): Promise<boolean> {
    return this.#writeToSource(compactionRequest(this.#lastAcknowledgedRevision));
  }

  /** Checks, until the takeover, that the standby serves correct serializable reads and refuses other calls. */
  async checkStandbyUntilTakeover(): Promise<void> {
    const [site, witness] = [this.#standby, this.#checker];
    const { random } = site.environment;
    for (;;) {
      await site.sleep(random.int(50, 800));
      const machine = random.pick(site.machines);
      const state = witness.stateMachines.get(machine);
      if (state === undefined || state.clusterInfo.standby === null) continue;
      const past = random.pick([0, random.int(1, state.revision)]);
      const forbidden = random.pick([
        this.#randomWriteRequest(),
        leaseKeepAliveRequest(1n),
        etcdRequest("KV/Range", ...PROTO_FIELDS_SELECTING_ALL_KEYS),
      ]);
      const read = await site.callEtcdApi(
        machine,
        etcdRequest(
          "KV/Range",
          ...PROTO_FIELDS_SELECTING_ALL_KEYS,
          [4, past],
          PROTO_FIELD_SETTING_SERIALIZABLE,
        ),
      );
      if (witness.isStandbyOpenForWrites) return;
      if (typeof read !== "string") {
        const versions = read
          .repeatedMessageField(2)
          .map(parseKeyValueFields)
          .map((pair) => Object.assign(pair, { valueChecksum: crc32(pair.value) }));
        witness.checkServedKeys(machine.host, past || parseResponseHeader(read).revision, versions);
      }
      this.#unansweredRequestAtTakeover = forbidden;
      const isRefused = typeof (await site.callEtcdApi(machine, forbidden)) === "string";
      if (!witness.isStandbyOpenForWrites) this.#unansweredRequestAtTakeover = null;
      check(
        "Standby is passive",
        isRefused || witness.isStandbyOpenForWrites,
        () => `${machine.host} serves ${forbidden.method}`,
      );
    }
  }

  /** Checks that every member of the former standby accepts writes, and has all of `keysThatMustSurvive`. */
  async checkAfterTakeover(): Promise<void> {
    const site = this.#standby;
    for (const machine of site.machines) {
      await site.requireEventually(`${machine.host} serves clients`, async () => {
        const put = await site.callEtcdApi(machine, etcdRequest("KV/Put", [1, "moved"]));
        const read = await site.callEtcdApi(
          machine,
          etcdRequest("KV/Range", ...PROTO_FIELDS_SELECTING_ALL_KEYS),
        );
        if (typeof put === "string" || typeof read === "string") return false;
        const values = new Set(read.repeatedMessageField(2).map((pair) => parseKeyValueFields(pair).value));
        const lost = this.keysThatMustSurvive.filter((key) => !values.has(key));
        check("Takeover is safe", lost.length === 0, () => `${machine.host} lacks ${lost.join(", ")}`);
        return true;
      });
    }
  }

  async #writeToSource(change: SimEtcdRequest): Promise<boolean> {
    const site = this.#source;
    const answer = await site.callEtcdApi(site.environment.random.pick(site.machines), change);
    const isDone = site.isFromExpectedCluster(answer);
    this.#outcomeCounts[isDone ? "done" : "unknown"] += 1;
    if (!isDone) return false;
    this.#lastAcknowledgedRevision = parseResponseHeader(answer).revision;
    this.#checker.acknowledgedWrites.push({
      timeMs: wallTimeWithoutDriftMs(site.environment.timeline),
      revision: this.#lastAcknowledgedRevision,
    });
    return true;
  }

  /**
   * Returns a random write request. Every value is unique, so that new writes after a rollback never equal the lost
   * ones. Equal writes would make the source's history match the standby's again, and hide the rollback.
   */
  #randomWriteRequest(): SimEtcdRequest {
    const { random } = this.#source.environment;
    const [number, lease] = [random.int(1, 6), BigInt(random.int(1, 2))];
    const value = `value${(this.#lastUniqueSuffix += 1)}`.padEnd(random.intSkewedToMin(1, 100), ".");
    const pairAt = (offset: number): Field[] => [
      [1, `hot${number + offset}`],
      [2, value],
    ];
    if (this.mayChangeUsers && random.chance(0.08)) {
      const name: Field = [1, `user${random.int(1, 2)}`];
      return random.pick([
        etcdRequest("Auth/UserAdd", name, nestedField(3, [1, 1])),
        etcdRequest("Auth/UserDelete", name),
      ]);
    }
    if (random.chance(0.04)) return leaseRevokeRequest(lease);
    return random.pick([
      etcdRequest("KV/Put", ...pairAt(0)),
      etcdRequest("KV/Put", ...pairAt(1), [3, lease]),
      etcdRequest(
        "KV/Txn",
        ...random.shuffle([0, 1, 2]).map((offset) => nestedField(2, nestedField(2, ...pairAt(offset)))),
      ),
      etcdRequest("KV/DeleteRange", [1, `hot${number}`], [2, `hot${number + 2}`]),
      leaseGrantRequest(lease, random.pick([2, 5, 600])),
    ]);
  }
}
