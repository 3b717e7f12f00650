/**
 * Decides at the leader whether the disks have space for a command that adds data (rule I8). All writes pass here, so
 * only the leader knows how many bytes are in flight. Followers report their free space in replies once it is low.
 */
import { decodeCommand } from "../../kv/commands/command-codec.ts";
import type { Command } from "../../kv/commands/command.ts";
import type { MemberId } from "../../raft/entry.ts";
import { majority } from "../../raft/quorum.ts";
import type { NodeContext } from "../node-parts.ts";
import { needsSpace, possiblePuts } from "../../kv/commands/declarations.ts";
import {
  WRITE_AMPLIFICATION,
  IN_FLIGHT_SHARE,
  SMALL_ADDITION_BYTES,
  SMALL_UPDATE_BYTES,
  MIN_SUCCESSOR_FREE_BYTES,
  UPDATES_ONLY_SHARE,
  updateShareOf,
} from "./disk-policy.ts";

/** A follower that has been silent for this many election timeouts does not count towards a majority. */
const SILENT_TIMEOUTS = 2;
/** Kubernetes must write this key before it compacts, so that write is admitted periodically even on a full disk. */
const KUBERNETES_COMPACTOR = { key: "compact_rev_key", maxBytes: 512, pauseMs: 10_000 } as const;

type Parts = Pick<NodeContext, "raft" | "machine" | "diskSpace" | "clock" | "tickMs" | "raftOptions">;

interface Report {
  availableBytes: number;
  atMs: number;
}

export class DiskAdmission {
  readonly #node: Parts;
  readonly #transfer: (to: MemberId) => void;
  readonly #reports = new Map<MemberId, Report>();
  /** Whether any follower reports low disk space. */
  #isAnyFollowerLowOnDisk = false;
  /** The free space of the followers that this leader needs for a majority. */
  #majorityFreeBytes = Infinity;
  /** The follower with the most free space, if a majority could continue without this leader's disk. */
  #successor: MemberId | null = null;
  #nextTransferMs = 0;
  /**
   * The bytes that small writes have taken from the emergency disk reserve. The leader counts them itself, because
   * followers with full disks only report 0 free bytes.
   */
  #usedReserveBytes = 0;
  #nextCompactorMs = 0;

  constructor(node: Parts, transfer: (to: MemberId) => void) {
    this.#node = node;
    this.#transfer = transfer;
  }

  recordFreeSpace(from: MemberId, availableBytes: number): void {
    let report = this.#reports.get(from);
    if (report === undefined) this.#reports.set(from, (report = { availableBytes: Infinity, atMs: 0 }));
    const hasChanged = report.availableBytes !== availableBytes;
    report.availableBytes = availableBytes;
    report.atMs = this.#node.clock.nowMs();
    if (!hasChanged) return;
    this.#isAnyFollowerLowOnDisk = this.#reports.values().some((each) => each.availableBytes < Infinity);
    this.#updateMajoritySpace();
  }

  tick(): void {
    const { diskSpace, clock } = this.#node;
    if (this.#isAnyFollowerLowOnDisk || diskSpace.isShort) this.#updateMajoritySpace();
    if (
      Math.min(diskSpace.availableBytes, this.#majorityFreeBytes) >
      WRITE_AMPLIFICATION * SMALL_UPDATE_BYTES
    )
      this.#usedReserveBytes = 0;
    if (this.#successor === null || !diskSpace.isShort || clock.nowMs() < this.#nextTransferMs) return;
    this.#nextTransferMs = clock.nowMs() + this.#silentMs;
    this.#transfer(this.#successor);
  }

  /**
   * Returns why a lack of disk space prevents proposing a command, or null if it may be proposed. After "overloaded",
   * the forwarding member retries.
   */
  refusalOf(command: Buffer, inFlightBytes: number): "diskFull" | "overloaded" | null {
    const { diskSpace, raft } = this.#node;
    const availableBytes = Math.min(diskSpace.availableBytes, this.#majorityFreeBytes);
    if (WRITE_AMPLIFICATION * (command.length + inFlightBytes) <= IN_FLIGHT_SHARE * availableBytes)
      return null;
    if (raft.status().role !== "leader") return null;
    const decoded = decodeCommand(command);
    if (!needsSpace(decoded)) return null;
    if (WRITE_AMPLIFICATION * command.length <= availableBytes)
      return inFlightBytes === 0 ? null : "overloaded";
    this.#updateMajoritySpace();
    if (this.#successor !== null) return "overloaded";
    return this.#drawsOnReserve(decoded, command.length) ? null : "diskFull";
  }

  /**
   * Returns whether a command is a small put that may use the emergency disk reserve. If so, deducts its size from the
   * allowance for such puts.
   */
  #drawsOnReserve(command: Command, bytes: number): boolean {
    const { machine, diskSpace, clock } = this.#node;
    const { store } = machine;
    const puts = possiblePuts(command);
    if (puts.length === 0 || bytes > SMALL_UPDATE_BYTES) return false;
    const isOfCompactor =
      bytes <= KUBERNETES_COMPACTOR.maxBytes && puts.every(({ key }) => key === KUBERNETES_COMPACTOR.key);
    const addsKeys = !isOfCompactor && puts.some(({ key }) => store.get(key) === null);
    if (addsKeys && bytes > SMALL_ADDITION_BYTES) return false;
    const shareBytes = updateShareOf(store.segments.size);
    const leftBytes = Math.min(diskSpace.updateBytes, shareBytes - this.#usedReserveBytes);
    if (WRITE_AMPLIFICATION * bytes <= leftBytes - (addsKeys ? UPDATES_ONLY_SHARE * shareBytes : 0)) {
      this.#usedReserveBytes += WRITE_AMPLIFICATION * bytes;
      return true;
    }
    if (!isOfCompactor || clock.nowMs() < this.#nextCompactorMs) return false;
    this.#nextCompactorMs = clock.nowMs() + KUBERNETES_COMPACTOR.pauseMs;
    return true;
  }

  get #silentMs(): number {
    return SILENT_TIMEOUTS * this.#node.raftOptions.electionTimeoutMaxTicks * this.#node.tickMs;
  }

  #updateMajoritySpace(): void {
    const { raft, clock } = this.#node;
    const { id, role, configuration } = raft.status();
    this.#majorityFreeBytes = Infinity;
    this.#successor = null;
    if (role !== "leader") return;
    const voters = configuration.filter(({ voter }) => voter);
    const others = voters
      .flatMap((voter) => {
        const report = voter.id === id ? undefined : this.#reports.get(voter.id);
        const isRecent = report !== undefined && clock.nowMs() - report.atMs < this.#silentMs;
        return isRecent ? [{ id: voter.id, availableBytes: report.availableBytes }] : [];
      })
      .toSorted(
        (a, b) => Number(a.availableBytes < b.availableBytes) - Number(a.availableBytes > b.availableBytes),
      );
    const needed = majority(voters.length);
    this.#majorityFreeBytes = others[needed - 2]?.availableBytes ?? Infinity;
    if ((others[needed - 1]?.availableBytes ?? 0) >= MIN_SUCCESSOR_FREE_BYTES)
      this.#successor = others[0]?.id ?? null;
  }
}
