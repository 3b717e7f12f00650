/**
 * Checks that clients get no false errors. While the simulator promises a healthy cluster, every call must be served,
 * also across the failure of one member or frontend, unless the client has called that very process.
 */
import { RETRY_TOO_LATE_REFUSAL } from "../../api/native/refusal.ts";
import { ANSWER_LOST_ERROR } from "../../net/wire/write-errors.ts";
import type { Timeline } from "../world/timeline.ts";
import { check } from "./violation.ts";

/** A call with this much time must outlast a failover. A shorter one may time out, but must not fail early. */
const FAILOVER_TIMEOUT_US = 2_500_000;
/** A server may answer "timed out" this much before the deadline, so that its answer arrives in time. */
const EARLY_TIMEOUT_US = 250_000;

/** A member or a frontend. */
interface Called {
  readonly name: string;
}

export interface SentCall {
  readonly endpoint: Called;
  readonly sentAtUs: number;
}

interface Disturbance {
  readonly target: Called;
  /** Whether the target's process dies without a chance to clean up. */
  readonly isCrash: boolean;
  /** When the cluster has recovered; Infinity until that is known. */
  untilUs: number;
}

export class AvailabilityChecker {
  readonly #timeline: Timeline;
  #healthy: ReadonlySet<Called> = new Set();
  #healthySinceUs = Infinity;
  #serversRecogniseRetries = true;
  #disturbances: Disturbance[] = [];
  #lastUnkeptAnswerAtUs = -Infinity;
  #lastInstalledSnapshotAtUs = -Infinity;

  constructor(timeline: Timeline) {
    this.#timeline = timeline;
  }

  /**
   * Promises that these members and frontends serve from now on. With none, ends the promise. Unless the servers
   * `recogniseRetries`, a failover may leave the outcome of a call unknown.
   */
  promise(endpoints: readonly Called[], recogniseRetries: boolean = true): void {
    this.#serversRecogniseRetries = recogniseRetries;
    this.#healthy = new Set(endpoints);
    this.#healthySinceUs = endpoints.length === 0 ? Infinity : this.#timeline.nowUs;
    this.#disturbances = [];
  }

  recordDisturbance(disturbance: Disturbance): void {
    this.#disturbances.push(disturbance);
  }

  /** Notes that a write has been applied whose answer is too large to be kept for a retry. A failover may lose that answer. */
  recordUnkeptAnswer(): void {
    this.#lastUnkeptAnswerAtUs = this.#timeline.nowUs;
  }

  /** Notes that a member has installed a snapshot. It never applies the writes in it, so it has only their kept answers. */
  recordInstalledSnapshot(): void {
    this.#lastInstalledSnapshotAtUs = this.#timeline.nowUs;
  }

  recordRecovery(atUs: number): void {
    for (const each of this.#disturbances) each.untilUs = Math.min(each.untilUs, atUs);
  }

  /** Returns the disturbances since `sinceUs`, or null if the cluster has not been promised to be healthy all that time. */
  disturbancesSince(sinceUs: number): readonly Disturbance[] | null {
    return sinceUs < this.#healthySinceUs
      ? null
      : this.#disturbances.filter(({ untilUs }) => untilUs > sinceUs);
  }

  /** Checks a call that was not served. `timeoutUs` is Infinity for a stream. A call that `mayWait` may use up any timeout. */
  checkFailure(
    { endpoint, sentAtUs }: SentCall,
    timeoutUs: number,
    mayWait: boolean,
    describe: () => string,
  ): void {
    const disturbances = this.disturbancesSince(sentAtUs);
    if (disturbances === null || !this.#healthy.has(endpoint)) return;
    if (disturbances.some(({ target }) => target === endpoint || !this.#serversRecogniseRetries)) return;
    // Servers that remember only a few calls may forget one before they have applied it. No server remembers a large answer.
    const needsKeptAnswer = disturbances.length > 0 || this.#lastInstalledSnapshotAtUs >= sentAtUs;
    const mayLoseAnswer =
      !this.#serversRecogniseRetries || (needsKeptAnswer && this.#lastUnkeptAnswerAtUs >= sentAtUs);
    if (mayLoseAnswer && describe().includes(ANSWER_LOST_ERROR.message.replace("etcdserver: ", ""))) return;
    if (!this.#serversRecogniseRetries && describe().includes(RETRY_TOO_LATE_REFUSAL.error)) return;
    const tookUs = this.#timeline.nowUs - sentAtUs;
    const hasTimedOut =
      tookUs + EARLY_TIMEOUT_US >= timeoutUs && (mayWait || timeoutUs < FAILOVER_TIMEOUT_US);
    check("No false error", hasTimedOut, () => {
      const failed = disturbances.map(({ target }) => target.name).join(" and ") || "nothing";
      return `at ${endpoint.name}, ${describe()} after ${Math.round(tookUs / 1000)} ms, although ${failed} has failed`;
    });
  }
}
