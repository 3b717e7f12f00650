/** A lease lives as long as its client was promised, whatever happens to the leader. Servers tell the truth about its time and keys. */
import type { ByteString } from "../../base/byte-string.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { LeaseId, Revision } from "../../engine/kv/key-version.ts";
import type { StoreModel } from "../model/store-model.ts";
import type { Timeline } from "../world/timeline.ts";
import { check } from "./violation.ts";

/** The clock of a leader may run 10 % fast. */
const MAX_CLOCK_RATE = 1.1;

/** When something happened. */
export interface Moment {
  readonly atUs: number;
  readonly revision: Revision;
}

/** A lease from its grant to its revocation. Clients use an id again afterwards. */
interface Life {
  readonly ttlSeconds: number;
  readonly granted: Moment;
  /** It must not expire before. */
  promisedUs: number;
  /** The earlier values of `promisedUs`, and when a renewal has replaced each. */
  readonly formerPromises: { readonly promisedUs: number; readonly replacedUs: number }[];
  /** The revision is that before its keys were deleted. */
  ended: (Moment & { readonly hasExpired: boolean }) | null;
}

export interface TimeToLive {
  /** -1: the lease does not exist. */
  readonly seconds: number;
  readonly ttlSeconds: number;
  /** null: the client has not asked for them. */
  readonly keys: readonly ByteString[] | null;
}

export class LeaseTimes {
  readonly #timeline: Timeline;
  readonly #model: StoreModel;
  /** The shortest time that a leader takes for a second of a lease. */
  readonly #secondUs: number;
  readonly #lives = new Map<LeaseId, Life[]>();

  constructor(timeline: Timeline, model: StoreModel, leaseSpeed: number) {
    this.#timeline = timeline;
    this.#model = model;
    this.#secondUs = 1_000_000 / MAX_CLOCK_RATE / leaseSpeed;
  }

  get now(): Moment {
    return { atUs: this.#timeline.nowUs, revision: this.#model.revision };
  }

  /** A command has taken effect. It was begun at `moment`. */
  applied(command: Command, moment: Moment): void {
    if (command.kind === "grantLease") {
      const { lease, ttlSeconds } = command;
      const promisedUs = moment.atUs + ttlSeconds * this.#secondUs;
      this.#lives.set(lease, [
        ...this.#livesOf(lease),
        { ttlSeconds, granted: moment, promisedUs, formerPromises: [], ended: null },
      ]);
    }
    const life = command.kind === "revokeLease" ? this.#livesOf(command.lease).at(-1) : undefined;
    if (command.kind !== "revokeLease" || life === undefined) return;
    // The revocations of clients are routed.
    life.ended = { ...moment, hasExpired: command.routed === null };
    this.#checkExpiry(command.lease, life);
  }

  /** A client gets the answer to a renewal. 0 seconds: the lease has ended. */
  renewed(lease: LeaseId, seconds: number, sent: Moment): void {
    if (seconds === 0) return this.#checkLeft(lease, 0, sent, "cannot be renewed");
    const [life, ...others] = this.#livesSince(lease, sent, seconds);
    check(
      "Leases",
      life !== undefined,
      () => `lease ${lease} is renewed for ${seconds} s, and there is no such lease`,
    );
    if (life === undefined || others.length > 0) return;
    life.formerPromises.push({ promisedUs: life.promisedUs, replacedUs: this.#timeline.nowUs });
    life.promisedUs = Math.max(life.promisedUs, sent.atUs + seconds * this.#secondUs);
    // The answer may have taken longer than the expiry.
    this.#checkExpiry(lease, life);
  }

  /** A client gets the answer of LeaseTimeToLive. */
  told(lease: LeaseId, { seconds, ttlSeconds, keys }: TimeToLive, sent: Moment): void {
    const what = `is said to have ${seconds} of ${ttlSeconds} s left`;
    const isPossible =
      seconds === -1
        ? this.#lifeThroughout(lease, sent) === null
        : seconds <= ttlSeconds && this.#livesSince(lease, sent, ttlSeconds).length > 0;
    check("Leases", isPossible, () => `lease ${lease} ${what}, which it never had during the call`);
    // Servers round down.
    this.#checkLeft(lease, seconds + 1, sent, what);
    if (keys === null) return;
    const { history, revision } = this.#model;
    const sets = Array.from({ length: revision - sent.revision + 1 }, (_, n) =>
      history.keysOf(lease, revision - n),
    );
    // As in etcd, the answer may show a part of a transaction.
    const isRight = [...keys, ...sets.flat()].every((key) =>
      sets.some((set) => set.includes(key) === keys.includes(key)),
    );
    check("Leases", isRight, () => `lease ${lease} is said to have the keys [${keys}], and has [${sets[0]}]`);
  }

  /** A client gets the answer of LeaseLeases, from a server at this revision. */
  listed(leases: readonly LeaseId[], revision: Revision): void {
    for (const lease of new Set([...leases, ...this.#lives.keys()])) {
      const spans = this.#livesOf(lease).map(
        ({ granted, ended }) => [granted.revision, ended?.revision ?? Infinity] as const,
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

  #livesOf(lease: LeaseId): readonly Life[] {
    return this.#lives.get(lease) ?? [];
  }

  /** Returns the lives with this TTL that a call may have met. */
  #livesSince(lease: LeaseId, sent: Moment, seconds: number): readonly Life[] {
    return this.#livesOf(lease).filter(
      ({ ttlSeconds, ended }) => ttlSeconds === seconds && (ended === null || ended.atUs >= sent.atUs),
    );
  }

  #lifeThroughout(lease: LeaseId, sent: Moment): Life | null {
    const life = this.#livesOf(lease).at(-1);
    return life?.ended === null && life.granted.atUs < sent.atUs ? life : null;
  }

  #checkLeft(lease: LeaseId, maxSeconds: number, sent: Moment, what: string): void {
    const life = this.#lifeThroughout(lease, sent);
    // A renewal that was acknowledged during the call may have been served after it.
    const promisedUs =
      (life?.formerPromises.find(({ replacedUs }) => replacedUs > sent.atUs) ?? life)?.promisedUs ?? 0;
    const earlyUs = promisedUs - this.#timeline.nowUs - maxSeconds * this.#secondUs;
    check("Leases", earlyUs <= 0, () => `lease ${lease} ${what} ${earlyUs / 1000} ms too early`);
  }

  #checkExpiry(lease: LeaseId, { promisedUs, ended }: Life): void {
    const earlyUs = ended?.hasExpired === true ? promisedUs - ended.atUs : 0;
    check("Leases", earlyUs <= 0, () => `lease ${lease} expires ${earlyUs / 1000} ms too early`);
  }
}
