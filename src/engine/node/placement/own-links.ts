/** What a member knows of its links to the others: their round trips, and how fast it can upload on them. */
import type { MemberId } from "../../raft/entry.ts";
import type { LinkReport } from "../../raft/ranking.ts";
import type { NodeContext } from "../node-parts.ts";
import type { LinkState } from "../transport.ts";

/** Uploads that fill a link delay its PINGs by up to this much, and do so at any leader. */
const MAX_DELAY_BY_UPLOADS_MS = 100;
/** Less than this (5 Mbit/s) to all members together fills no link, except one that the transport reports as slow. */
const LINK_MAY_BE_FULL_FROM_BYTES_PER_MS = 625;
/** A slow link is reported only after some seconds, so the round trip at rest is the shortest of this many reports. */
const KEPT_ROUND_TRIPS_AT_REST = 8;
/** How long after such uploads the transport's round trip may still include that delay. */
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
  readonly #roundTripsAtRestByPeer = new Map<MemberId, readonly number[]>();
  readonly #probeByPeer = new Map<MemberId, Probe>();
  #uploaded = { bytes: 0, atMs: -Infinity };
  #linkWasFullAtMs = -Infinity;

  constructor(node: Pick<NodeContext, "raft" | "transport" | "clock">) {
    this.#node = node;
  }

  /** The speed of a link to or from the leader is that of its slow uploads. That of any other link is probed. */
  report(): readonly LinkReport[] {
    const { raft, transport } = this.#node;
    const { configuration, role, leaderId } = raft.status();
    const links = configuration.flatMap(({ id }) => {
      const link = transport.linkTo?.(id) ?? null;
      return link === null ? [] : { id, link };
    });
    this.#observeUploads(links.map(({ link }) => link));
    return links.map(({ id, link: { roundTripMs, slowUploadBytesPerSecond } }) => ({
      id,
      roundTripMs: Math.round(this.#withoutUploadDelay(id, roundTripMs)),
      bytesPerSecond:
        role === "leader" || id === leaderId
          ? slowUploadBytesPerSecond
          : this.#validProbe(id)?.bytesPerSecond,
    }));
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

  /** All links count together, because they may share this machine's uplink. */
  #observeUploads(links: readonly LinkState[]): void {
    const atMs = this.#node.clock.nowMs();
    const bytes = links.reduce((sum, link) => sum + link.uploadedBytes, 0);
    const bytesPerMs = (bytes - this.#uploaded.bytes) / Math.max(1000, atMs - this.#uploaded.atMs);
    this.#uploaded = { bytes, atMs };
    const isSlow = links.some((link) => link.slowUploadBytesPerSecond !== undefined);
    if (isSlow || bytesPerMs >= LINK_MAY_BE_FULL_FROM_BYTES_PER_MS) this.#linkWasFullAtMs = atMs;
  }

  #withoutUploadDelay(id: MemberId, measuredMs: number): number {
    const atRestMs = this.#roundTripsAtRestByPeer.get(id) ?? [];
    if (
      this.#node.clock.nowMs() - this.#linkWasFullAtMs <= UPLOAD_SPOILS_ROUND_TRIP_FOR_MS &&
      atRestMs.length > 0
    )
      return Math.max(Math.min(measuredMs, ...atRestMs), measuredMs - MAX_DELAY_BY_UPLOADS_MS);
    this.#roundTripsAtRestByPeer.set(id, [...atRestMs, measuredMs].slice(-KEPT_ROUND_TRIPS_AT_REST));
    return measuredMs;
  }
}
