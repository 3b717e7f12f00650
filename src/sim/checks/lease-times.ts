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
  readonly #revokedUs = new Map<LeaseId, number>();
  readonly #givenUp = new Set<LeaseId>();

  constructor(timeline: Timeline) {
    this.#timeline = timeline;
  }

  /** The first server has applied a command. */
  applied(command: Command): void {
    if (command.kind === "grantLease") this.#promise(command.lease, command.ttlSeconds, this.#timeline.nowUs);
    if (command.kind !== "revokeLease") return;
    this.#revokedUs.set(command.lease, this.#timeline.nowUs);
    this.#ended(command.lease, "is revoked", this.#timeline.nowUs);
  }

  /** A client gets an answer, who asked at `sentUs` to renew a lease. 0 seconds: the lease has ended. */
  renewed(lease: LeaseId, seconds: number, sentUs: number): void {
    if (seconds === 0) this.#ended(lease, "cannot be renewed", this.#timeline.nowUs);
    else this.#promise(lease, seconds, sentUs);
    // The answer may have taken longer than the revocation.
    const revokedUs = this.#revokedUs.get(lease);
    if (revokedUs !== undefined) this.#ended(lease, "is revoked", revokedUs);
  }

  /** The client is about to revoke the lease. */
  givenUp(lease: LeaseId): void {
    this.#givenUp.add(lease);
  }

  #promise(lease: LeaseId, seconds: number, fromUs: number): void {
    const promisedUs = fromUs + seconds * SECOND_US;
    this.#promisedUs.set(lease, Math.max(promisedUs, this.#promisedUs.get(lease) ?? 0));
  }

  #ended(lease: LeaseId, what: string, atUs: number): void {
    if (this.#givenUp.has(lease)) return;
    const earlyUs = (this.#promisedUs.get(lease) ?? 0) - atUs;
    check("Leases", earlyUs <= 0, () => `lease ${lease} ${what} ${earlyUs / 1000} ms too early`);
  }
}
