/**
 * Checks that no lease expires before its promised TTL, even across leader changes, and that reported TTLs and keys are
 * right.
 */
import type { ByteString } from "../../base/byte-string.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";
import type { StoreModel } from "../model/store-model.ts";
import type { Timeline } from "../world/timeline.ts";
import { check } from "./violation.ts";

/** The clock of a leader may run 10 % fast. */
const MAX_LEADER_CLOCK_SPEED_FACTOR = 1.1;

/** A moment in the run: the virtual time, and the store's revision at that time. */
export interface TimeAndRevision {
  readonly atUs: number;
  readonly revision: Revision;
}

/** One lease, from its grant to its revocation. A lease id can have several lifetimes, because clients reuse ids. */
interface LeaseLifetime {
  readonly ttlSeconds: number;
  readonly grantedAt: TimeAndRevision;
  /** The earliest time at which the lease may expire. */
  earliestExpiryUs: number;
  /** The earlier values of `earliestExpiryUs`, each with the time at which a renewal replaced it. */
  readonly expiriesReplacedByRenewals: { readonly earliestExpiryUs: number; readonly replacedUs: number }[];
  /** When the lease ended, with the revision before its keys were deleted; null while it exists. */
  endedAt: (TimeAndRevision & { readonly hasExpired: boolean }) | null;
}

export interface ObservedLeaseTtl {
  /** The remaining TTL; -1 if the lease does not exist. */
  readonly remainingSeconds: number;
  readonly ttlSeconds: number;
  /** The attached keys; null if the client did not ask for them. */
  readonly keys: readonly ByteString[] | null;
}

export class LeaseChecker {
  readonly #timeline: Timeline;
  readonly #model: StoreModel;
  /** The shortest virtual time in which a leader may count down one second of TTL. */
  readonly #minVirtualUsPerSecondOfTtl: number;
  readonly #lifetimes = new Map<LeaseId, LeaseLifetime[]>();

  constructor(timeline: Timeline, model: StoreModel, leaseSpeed: number) {
    this.#timeline = timeline;
    this.#model = model;
    this.#minVirtualUsPerSecondOfTtl = 1_000_000 / MAX_LEADER_CLOCK_SPEED_FACTOR / leaseSpeed;
  }

  get currentTimeAndRevision(): TimeAndRevision {
    return { atUs: this.#timeline.nowUs, revision: this.#model.revision };
  }

  /** Records a lease grant or revocation that a server began to apply at `moment`. */
  onApplied(command: Command, moment: TimeAndRevision): void {
    if (command.kind === "grantLease") {
      const { lease, ttlSeconds } = command;
      const promisedUs = moment.atUs + ttlSeconds * this.#minVirtualUsPerSecondOfTtl;
      this.#lifetimes.set(lease, [
        ...this.#lifetimesOf(lease),
        {
          ttlSeconds,
          grantedAt: moment,
          earliestExpiryUs: promisedUs,
          expiriesReplacedByRenewals: [],
          endedAt: null,
        },
      ]);
    }
    const life = command.kind === "revokeLease" ? this.#lifetimesOf(command.lease).at(-1) : undefined;
    if (command.kind !== "revokeLease" || life === undefined) return;
    // A client's revocation has retry ids in `routed`. A revocation without them comes from the leader, when the lease
    // expires.
    life.endedAt = { ...moment, hasExpired: command.routed === null };
    this.#checkExpiry(command.lease, life);
  }

  /** Checks a LeaseKeepAlive response. `seconds` is 0 if the lease has ended. */
  checkRenewal(lease: LeaseId, seconds: number, sent: TimeAndRevision): void {
    if (seconds === 0) return this.#checkRemainingTtl(lease, 0, sent, "cannot be renewed");
    const [life, ...others] = this.#lifetimesNotEndedBeforeCall(lease, sent, seconds);
    check(
      "Leases",
      life !== undefined,
      () => `lease ${lease} is renewed for ${seconds} s, and there is no such lease`,
    );
    if (life === undefined || others.length > 0) return;
    life.expiriesReplacedByRenewals.push({
      earliestExpiryUs: life.earliestExpiryUs,
      replacedUs: this.#timeline.nowUs,
    });
    life.earliestExpiryUs = Math.max(
      life.earliestExpiryUs,
      sent.atUs + seconds * this.#minVirtualUsPerSecondOfTtl,
    );
    // If the lease expired while the response was in transit, check that it lasted as long as this renewal promised.
    this.#checkExpiry(lease, life);
  }

  /** Checks a LeaseTimeToLive response. */
  checkTimeToLive(
    lease: LeaseId,
    { remainingSeconds, ttlSeconds, keys }: ObservedLeaseTtl,
    sent: TimeAndRevision,
  ): void {
    const what = `is said to have ${remainingSeconds} of ${ttlSeconds} s left`;
    const isPossible =
      remainingSeconds === -1
        ? this.#lifetimeThatCoversWholeCall(lease, sent) === null
        : remainingSeconds <= ttlSeconds &&
          this.#lifetimesNotEndedBeforeCall(lease, sent, ttlSeconds).length > 0;
    check("Leases", isPossible, () => `lease ${lease} ${what}, which it never had during the call`);
    // Allow one second more, because servers round the remaining TTL down.
    this.#checkRemainingTtl(lease, remainingSeconds + 1, sent, what);
    if (keys === null) return;
    const { history, revision } = this.#model;
    const sets = Array.from({ length: revision - sent.revision + 1 }, (_, n) =>
      history.keysWithLease(lease, revision - n),
    );
    // For each key, the response must match some revision during the call. The revision may differ from key to key,
    // because the response may reflect a partly applied transaction, as in etcd.
    const isRight = [...keys, ...sets.flat()].every((key) =>
      sets.some((set) => set.includes(key) === keys.includes(key)),
    );
    check("Leases", isRight, () => `lease ${lease} is said to have the keys [${keys}], and has [${sets[0]}]`);
  }

  /** Checks a LeaseLeases response from a server at `revision`. */
  checkLeaseList(leases: readonly LeaseId[], revision: Revision): void {
    for (const lease of new Set([...leases, ...this.#lifetimes.keys()])) {
      const spans = this.#lifetimesOf(lease).map(
        ({ grantedAt, endedAt }) => [grantedAt.revision, endedAt?.revision ?? Infinity] as const,
      );
      const isRight = leases.includes(lease)
        ? spans.some(([first, last]) => first <= revision && revision <= last)
        : !spans.some(([first, last]) => first < revision && revision < last);
      check(
        "Leases",
        isRight,
        () => `the leases [${leases}] of revision ${revision} are wrong about ${lease}`,
      );
    }
  }

  #lifetimesOf(lease: LeaseId): readonly LeaseLifetime[] {
    return this.#lifetimes.get(lease) ?? [];
  }

  /** A lease id can be granted several times. Returns the grants with a TTL of `seconds` that had not ended before `sent`. */
  #lifetimesNotEndedBeforeCall(
    lease: LeaseId,
    sent: TimeAndRevision,
    seconds: number,
  ): readonly LeaseLifetime[] {
    return this.#lifetimesOf(lease).filter(
      ({ ttlSeconds, endedAt }) => ttlSeconds === seconds && (endedAt === null || endedAt.atUs >= sent.atUs),
    );
  }

  #lifetimeThatCoversWholeCall(lease: LeaseId, sent: TimeAndRevision): LeaseLifetime | null {
    const life = this.#lifetimesOf(lease).at(-1);
    return life?.endedAt === null && life.grantedAt.atUs < sent.atUs ? life : null;
  }

  #checkRemainingTtl(lease: LeaseId, maxSeconds: number, sent: TimeAndRevision, what: string): void {
    const life = this.#lifetimeThatCoversWholeCall(lease, sent);
    // Use the expiry time that applied when the request was sent. A renewal that was acknowledged since then may have
    // reached the server after this request.
    const promisedUs =
      (life?.expiriesReplacedByRenewals.find(({ replacedUs }) => replacedUs > sent.atUs) ?? life)
        ?.earliestExpiryUs ?? 0;
    const earlyUs = promisedUs - this.#timeline.nowUs - maxSeconds * this.#minVirtualUsPerSecondOfTtl;
    check("Leases", earlyUs <= 0, () => `lease ${lease} ${what} ${earlyUs / 1000} ms too early`);
  }

  #checkExpiry(lease: LeaseId, { earliestExpiryUs, endedAt }: LeaseLifetime): void {
    const earlyUs = endedAt?.hasExpired === true ? earliestExpiryUs - endedAt.atUs : 0;
    check("Leases", earlyUs <= 0, () => `lease ${lease} expires ${earlyUs / 1000} ms too early`);
  }
}
