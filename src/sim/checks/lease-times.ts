/** A lease lives as long as its client was promised, whatever happens to the leader. */
import type { Command } from "../../engine/kv/command.ts";
import type { LeaseId } from "../../engine/kv/key-version.ts";
import type { Timeline } from "../world/timeline.ts";
import { check } from "./violation.ts";

/** The clock of a leader may run 10 % fast. */
const SECOND_US = 1_000_000 / 1.1;

export class LeaseTimes {
  readonly #timeline: Timeline;
  /** The leases that must not end yet. */
  readonly #promisedUs = new Map<LeaseId, number>();
  readonly #givenUp = new Set<LeaseId>();

  constructor(timeline: Timeline) {
    this.#timeline = timeline;
  }

  /** The first server has applied a command. */
  applied(command: Command): void {
    if (command.kind === "grantLease") this.#promise(command.lease, command.ttlSeconds, this.#timeline.nowUs);
    if (command.kind === "revokeLease") this.#ended(command.lease, "is revoked");
  }

  /** A server answers a client, who asked at `sentUs` to renew a lease. 0 seconds: the lease has ended. */
  renewed(lease: LeaseId, seconds: number, sentUs: number): void {
    if (seconds === 0) this.#ended(lease, "cannot be renewed");
    else this.#promise(lease, seconds, sentUs);
  }

  /** The client is about to revoke the lease. */
  givenUp(lease: LeaseId): void {
    this.#givenUp.add(lease);
  }

  #promise(lease: LeaseId, seconds: number, fromUs: number): void {
    const promisedUs = fromUs + seconds * SECOND_US;
    this.#promisedUs.set(lease, Math.max(promisedUs, this.#promisedUs.get(lease) ?? 0));
  }

  #ended(lease: LeaseId, what: string): void {
    if (this.#givenUp.has(lease)) return;
    const earlyUs = (this.#promisedUs.get(lease) ?? 0) - this.#timeline.nowUs;
    check("Leases", earlyUs <= 0, () => `lease ${lease} ${what} ${earlyUs / 1000} ms too early`);
  }
}
