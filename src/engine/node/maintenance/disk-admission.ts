/**
 * Decides whether the cluster's disks have space for a command that adds data (rule I8). The check runs on the leader,
 * because only the leader knows how many bytes are in flight. A follower that is low on disk space reports its free
 * space in its replies.
 */
import { decodeCommand } from "../../kv/commands/command-codec.ts";
import type { Command } from "../../kv/commands/command.ts";
import type { MemberId } from "../../raft/entry.ts";
import { majority } from "../../raft/quorum.ts";
import type { NodeContext } from "../node-parts.ts";
import { mayAddData, possiblePuts } from "../../kv/commands/declarations.ts";
import {
  WRITE_AMPLIFICATION,
  MAX_IN_FLIGHT_DISK_FRACTION,
  MAX_NEW_KEY_BYTES_ON_FULL_DISK,
  MAX_UPDATE_BYTES_ON_FULL_DISK,
  MIN_SUCCESSOR_FREE_BYTES,
  UPDATE_ONLY_RESERVE_FRACTION,
  smallWriteReserveBytes,
} from "./disk-policy.ts";

/** A follower that has been silent for this many election timeouts does not count towards a majority. */
const REPORT_EXPIRY_ELECTION_TIMEOUTS = 2;
/** Kubernetes must write this key before it compacts, so that write is admitted periodically even on a full disk. */
const KUBERNETES_COMPACTION_WRITE = { key: "compact_rev_key", maxBytes: 512, pauseMs: 10_000 } as const;

type DiskAdmissionContext = Pick<
  NodeContext,
  "raft" | "machine" | "diskSpace" | "clock" | "tickMs" | "raftOptions"
>;

interface FreeSpaceReport {
  availableBytes: number;
  atMs: number;
}

export class DiskAdmission {
  readonly #node: DiskAdmissionContext;
  readonly #transferLeadership: (to: MemberId) => void;
  readonly #freeSpaceReports = new Map<MemberId, FreeSpaceReport>();
  /** Whether any follower reports low disk space. */
  #isAnyFollowerLowOnDisk = false;
  /**
   * The free disk space that enough followers have to form a majority with this leader. With five voters, for example,
   * it is the second largest amount that a follower has recently reported.
   */
  #majorityFreeBytes = Infinity;
  /**
   * The follower that should lead if this leader's disk fills up: the one with the most free space. Null unless the
   * followers that have enough free space form a majority of the voters.
   */
  #transferTarget: MemberId | null = null;
  #nextLeaderTransferAtMs = 0;
  /**
   * The bytes that small writes have taken from the emergency disk reserve. The leader counts them itself, because
   * followers with full disks only report 0 free bytes.
   */
  #usedReserveBytes = 0;
  #nextKubernetesCompactAtMs = 0;

  constructor(node: DiskAdmissionContext, transfer: (to: MemberId) => void) {
    this.#node = node;
    this.#transferLeadership = transfer;
  }

  recordFreeSpace(from: MemberId, availableBytes: number): void {
    let report = this.#freeSpaceReports.get(from);
    if (report === undefined)
      this.#freeSpaceReports.set(from, (report = { availableBytes: Infinity, atMs: 0 }));
    const hasChanged = report.availableBytes !== availableBytes;
    report.availableBytes = availableBytes;
    report.atMs = this.#node.clock.nowMs();
    if (!hasChanged) return;
    this.#isAnyFollowerLowOnDisk = this.#freeSpaceReports
      .values()
      .some((each) => each.availableBytes < Infinity);
    this.#updateMajoritySpace();
  }

  tick(): void {
    const { diskSpace, clock } = this.#node;
    if (this.#isAnyFollowerLowOnDisk || diskSpace.isNearlyFull) this.#updateMajoritySpace();
    if (
      Math.min(diskSpace.availableBytes, this.#majorityFreeBytes) >
      WRITE_AMPLIFICATION * MAX_UPDATE_BYTES_ON_FULL_DISK
    )
      this.#usedReserveBytes = 0;
    if (
      this.#transferTarget === null ||
      !diskSpace.isNearlyFull ||
      clock.nowMs() < this.#nextLeaderTransferAtMs
    )
      return;
    this.#nextLeaderTransferAtMs = clock.nowMs() + this.#reportExpiryMs;
    this.#transferLeadership(this.#transferTarget);
  }

  /**
   * Returns why a lack of disk space prevents proposing a command, or null if it may be proposed. After "overloaded",
   * the forwarding member retries.
   */
  rejectionReason(command: Buffer, inFlightBytes: number): "diskFull" | "overloaded" | null {
    const { diskSpace, raft } = this.#node;
    const availableBytes = Math.min(diskSpace.availableBytes, this.#majorityFreeBytes);
    if (
      WRITE_AMPLIFICATION * (command.length + inFlightBytes) <=
      MAX_IN_FLIGHT_DISK_FRACTION * availableBytes
    )
      return null;
    if (raft.status().role !== "leader") return null;
    const decoded = decodeCommand(command);
    if (!mayAddData(decoded)) return null;
    if (WRITE_AMPLIFICATION * command.length <= availableBytes)
      return inFlightBytes === 0 ? null : "overloaded";
    this.#updateMajoritySpace();
    if (this.#transferTarget !== null) return "overloaded";
    return this.#tryUseDiskReserve(decoded, command.length) ? null : "diskFull";
  }

  /**
   * Returns whether a command is a small put that may use the emergency disk reserve. If so, deducts its size from the
   * allowance for such puts.
   */
  #tryUseDiskReserve(command: Command, bytes: number): boolean {
    const { machine, diskSpace, clock } = this.#node;
    const { store } = machine;
    const puts = possiblePuts(command);
    if (puts.length === 0 || bytes > MAX_UPDATE_BYTES_ON_FULL_DISK) return false;
    const isOfCompactor =
      bytes <= KUBERNETES_COMPACTION_WRITE.maxBytes &&
      puts.every(({ key }) => key === KUBERNETES_COMPACTION_WRITE.key);
    const addsKeys = !isOfCompactor && puts.some(({ key }) => store.get(key) === null);
    if (addsKeys && bytes > MAX_NEW_KEY_BYTES_ON_FULL_DISK) return false;
    const shareBytes = smallWriteReserveBytes(store.segments.totalBytes);
    const leftBytes = Math.min(diskSpace.smallWriteBudgetBytes, shareBytes - this.#usedReserveBytes);
    if (
      WRITE_AMPLIFICATION * bytes <=
      leftBytes - (addsKeys ? UPDATE_ONLY_RESERVE_FRACTION * shareBytes : 0)
    ) {
      this.#usedReserveBytes += WRITE_AMPLIFICATION * bytes;
      return true;
    }
    if (!isOfCompactor || clock.nowMs() < this.#nextKubernetesCompactAtMs) return false;
    this.#nextKubernetesCompactAtMs = clock.nowMs() + KUBERNETES_COMPACTION_WRITE.pauseMs;
    return true;
  }

  get #reportExpiryMs(): number {
    return (
      REPORT_EXPIRY_ELECTION_TIMEOUTS * this.#node.raftOptions.electionTimeoutMaxTicks * this.#node.tickMs
    );
  }

  #updateMajoritySpace(): void {
    const { raft, clock } = this.#node;
    const { id, role, configuration } = raft.status();
    this.#majorityFreeBytes = Infinity;
    this.#transferTarget = null;
    if (role !== "leader") return;
    const voters = configuration.filter(({ voter }) => voter);
    const others = voters
      .flatMap((voter) => {
        const report = voter.id === id ? undefined : this.#freeSpaceReports.get(voter.id);
        const isRecent = report !== undefined && clock.nowMs() - report.atMs < this.#reportExpiryMs;
        return isRecent ? [{ id: voter.id, availableBytes: report.availableBytes }] : [];
      })
      .toSorted(
        (a, b) => Number(a.availableBytes < b.availableBytes) - Number(a.availableBytes > b.availableBytes),
      );
    const needed = majority(voters.length);
    this.#majorityFreeBytes = others[needed - 2]?.availableBytes ?? Infinity;
    if ((others[needed - 1]?.availableBytes ?? 0) >= MIN_SUCCESSOR_FREE_BYTES)
      this.#transferTarget = others[0]?.id ?? null;
  }
}
