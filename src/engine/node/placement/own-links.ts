/** What a member knows of its links to the others: their round trips, and how fast it can upload on them. */
import type { MemberId } from "../../raft/entry.ts";
import type { LinkReport } from "../../raft/ranking.ts";
import type { NodeContext } from "../node-parts.ts";

/** An upload delays the PINGs on its link by up to this much, and does so at any leader. */
const MAX_DELAY_BY_UPLOADS_MS = 100;
/** How long after an upload the transport's round trip may still include that delay. */
const UPLOAD_SPOILS_ROUND_TRIP_FOR_MS = 8000;

const PROBE_BYTES = 256 * 1024;
/** The first probes on a long link measure only the start of the connection. */
const MAX_PROBES_IN_A_ROW = 3;
/** After a probe that took this long, the link is known to be narrow. */
const SLOW_PROBE_MS = 2000;
const PROBE_IS_VALID_FOR_MS = 60_000;

interface Probe {
  readonly beganAtMs: number;
  bytesPerSecond?: number;
}

export class OwnLinks {
  readonly #node: Pick<NodeContext, "raft" | "transport" | "clock">;
  readonly #roundTripAtRestByPeer = new Map<MemberId, number>();
  readonly #probeByPeer = new Map<MemberId, Probe>();

  constructor(node: Pick<NodeContext, "raft" | "transport" | "clock">) {
    this.#node = node;
  }

  /** A leader reports the speed of its slow uploads, and any other member what its probes have measured. */
  report(): readonly LinkReport[] {
    const { raft, transport } = this.#node;
    const { configuration, role } = raft.status();
    return configuration.flatMap(({ id }) => {
      const link = transport.linkTo?.(id) ?? null;
      if (link === null) return [];
      const rate = role === "leader" ? link.slowUploadBytesPerSecond : this.#validProbe(id)?.bytesPerSecond;
      return { id, roundTripMs: this.#withoutUploadDelay(id, link.roundTripMs), bytesPerSecond: rate };
    });
  }

  /** Measures the links to the voters other than the leader, unless that has been done recently. */
  probeVoters(): void {
    const { id: ownId, leaderId, configuration } = this.#node.raft.status();
    const voters = configuration.filter(({ voter }) => voter).map(({ id }) => id);
    if (!voters.includes(ownId)) return;
    for (const id of voters) {
      if (id === ownId || id === leaderId || this.#validProbe(id) !== undefined) continue;
      const probe = { beganAtMs: this.#node.clock.nowMs() };
      this.#probeByPeer.set(id, probe);
      this.#sendProbe(id, probe, MAX_PROBES_IN_A_ROW);
    }
  }

  #validProbe(id: MemberId): Probe | undefined {
    const probe = this.#probeByPeer.get(id);
    const ageMs = this.#node.clock.nowMs() - (probe?.beganAtMs ?? -Infinity);
    return ageMs < PROBE_IS_VALID_FOR_MS ? probe : undefined;
  }

  #sendProbe(to: MemberId, probe: Probe, left: number): void {
    const { transport, clock } = this.#node;
    const sentAtMs = clock.nowMs();
    transport.send(to, { kind: "fetchValues", values: [], paddingBytes: PROBE_BYTES }, (reply) => {
      if (reply === null) return;
      const ms = Math.max(1, clock.nowMs() - sentAtMs - (transport.roundTripMs?.(to) ?? 0));
      probe.bytesPerSecond = Math.max(probe.bytesPerSecond ?? 0, Math.round((1000 * PROBE_BYTES) / ms));
      if (left > 1 && ms < SLOW_PROBE_MS) this.#sendProbe(to, probe, left - 1);
    });
  }

  #withoutUploadDelay(id: MemberId, measuredMs: number): number {
    const sinceUploadMs = this.#node.transport.msSinceUploadProgress?.(id) ?? Infinity;
    const isAtRest = sinceUploadMs > UPLOAD_SPOILS_ROUND_TRIP_FOR_MS;
    const atRestMs = isAtRest
      ? measuredMs
      : Math.min(measuredMs, this.#roundTripAtRestByPeer.get(id) ?? Infinity);
    this.#roundTripAtRestByPeer.set(id, atRestMs);
    return Math.round(Math.max(atRestMs, measuredMs - MAX_DELAY_BY_UPLOADS_MS));
  }
}
