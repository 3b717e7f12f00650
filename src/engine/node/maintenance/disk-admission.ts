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
  FREE_DISK_SHARE_FOR_WRITES_IN_FLIGHT,
  MAX_BYTES_PER_INSERT_ON_FULL_DISK,
  MAX_BYTES_PER_UPDATE_ON_FULL_DISK,
  MIN_FREE_DISK_BYTES_ON_NEXT_LEADER,
  RESERVE_SHARE_FOR_EXISTING_KEYS,
  bytesReservedForSmallWrites,
} from "./disk-policy.ts";

/** The leader ignores a follower's report of its free disk space once the report is this many election timeouts old. */
const DISK_REPORT_TTL_IN_ELECTION_TIMEOUTS = 2;
/** Kubernetes must put this key before it can compact. So one put per `pauseMs` is admitted even with no reserve left. */
const KUBERNETES_PUT_ALLOWED_ON_FULL_DISK = {
  key: "compact_rev_key",
  maxBytes: 512,
  pauseMs: 10_000,
} as const;

type LowDiskWriteGuardContext = Pick<
  NodeContext,
  "raft" | "machine" | "diskSpace" | "clock" | "tickMs" | "raftOptions"
>;

interface FreeSpaceReport {
  availableBytes: number;
  atMs: number;
}

export class LowDiskWriteGuard {
  readonly #node: LowDiskWriteGuardContext;
  readonly #transferLeadership: (to: MemberId) => void;
  readonly #freeSpaceReports = new Map<MemberId, FreeSpaceReport>();
  /** Whether any follower reports low disk space. */
  #isAnyFollowerLowOnDisk = false;
  /**
   * A write needs disk space on enough followers to form a majority with this leader. With five voters, that takes two
   * followers. So if the followers have recently reported 9, 7, 2 and 1 GB free, this is 7 GB.
   */
  #bytesFreeOnMajorityOfDisks = Infinity;
  /**
   * The follower that should lead if this leader's disk fills up: the one with the most free space. Null unless the
   * followers that have enough free space form a majority of the voters.
   */
  #nextLeaderIfDiskFills: MemberId | null = null;
  #nextLeaderTransferAllowedAtMs = 0;
  /**
   * The bytes that small writes have taken from the emergency disk reserve. A follower with a full disk reports 0 free
   * bytes, however much of its reserve is left. So the leader keeps count itself.
   */
  #usedReserveBytes = 0;
  #nextKubernetesPutAllowedAtMs = 0;

  constructor(node: LowDiskWriteGuardContext, transfer: (to: MemberId) => void) {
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
    this.#evaluateFreeSpaceReports();
  }

  tick(): void {
    const { diskSpace, clock } = this.#node;
    if (this.#isAnyFollowerLowOnDisk || diskSpace.isNearlyFull) this.#evaluateFreeSpaceReports();
    if (
      Math.min(diskSpace.availableBytes, this.#bytesFreeOnMajorityOfDisks) >
      WRITE_AMPLIFICATION * MAX_BYTES_PER_UPDATE_ON_FULL_DISK
    )
      this.#usedReserveBytes = 0;
    if (
      this.#nextLeaderIfDiskFills === null ||
      !diskSpace.isNearlyFull ||
      clock.nowMs() < this.#nextLeaderTransferAllowedAtMs
    )
      return;
    this.#nextLeaderTransferAllowedAtMs = clock.nowMs() + this.#maxFreeSpaceReportAgeMs;
    this.#transferLeadership(this.#nextLeaderIfDiskFills);
  }

  /**
   * Checks whether there is disk space for a command. Returns null if the command may be proposed. "overloaded" means
   * that it may fit later or under another leader, and makes the forwarding member retry.
   */
  rejectionReason(command: Buffer, inFlightBytes: number): "diskFull" | "overloaded" | null {
    const { diskSpace, raft } = this.#node;
    const availableBytes = Math.min(diskSpace.availableBytes, this.#bytesFreeOnMajorityOfDisks);
    if (
      WRITE_AMPLIFICATION * (command.length + inFlightBytes) <=
      FREE_DISK_SHARE_FOR_WRITES_IN_FLIGHT * availableBytes
    )
      return null;
    if (raft.status().role !== "leader") return null;
    const decoded = decodeCommand(command);
    if (!mayAddData(decoded)) return null;
    if (WRITE_AMPLIFICATION * command.length <= availableBytes)
      return inFlightBytes === 0 ? null : "overloaded";
    this.#evaluateFreeSpaceReports();
    if (this.#nextLeaderIfDiskFills !== null) return "overloaded";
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
    if (puts.length === 0 || bytes > MAX_BYTES_PER_UPDATE_ON_FULL_DISK) return false;
    const isOfCompactor =
      bytes <= KUBERNETES_PUT_ALLOWED_ON_FULL_DISK.maxBytes &&
      puts.every(({ key }) => key === KUBERNETES_PUT_ALLOWED_ON_FULL_DISK.key);
    const addsKeys = !isOfCompactor && puts.some(({ key }) => store.get(key) === null);
    if (addsKeys && bytes > MAX_BYTES_PER_INSERT_ON_FULL_DISK) return false;
    const shareBytes = bytesReservedForSmallWrites(store.segments.totalBytes);
    const leftBytes = Math.min(diskSpace.bytesLeftForSmallWrites, shareBytes - this.#usedReserveBytes);
    if (
      WRITE_AMPLIFICATION * bytes <=
      leftBytes - (addsKeys ? RESERVE_SHARE_FOR_EXISTING_KEYS * shareBytes : 0)
    ) {
      this.#usedReserveBytes += WRITE_AMPLIFICATION * bytes;
      return true;
    }
    if (!isOfCompactor || clock.nowMs() < this.#nextKubernetesPutAllowedAtMs) return false;
    this.#nextKubernetesPutAllowedAtMs = clock.nowMs() + KUBERNETES_PUT_ALLOWED_ON_FULL_DISK.pauseMs;
    return true;
  }

  get #maxFreeSpaceReportAgeMs(): number {
    return (
      DISK_REPORT_TTL_IN_ELECTION_TIMEOUTS *
      this.#node.raftOptions.electionTimeoutMaxTicks *
      this.#node.tickMs
    );
  }

  #evaluateFreeSpaceReports(): void {
    const { raft, clock } = this.#node;
    const { id, role, configuration } = raft.status();
    this.#bytesFreeOnMajorityOfDisks = Infinity;
    this.#nextLeaderIfDiskFills = null;
    if (role !== "leader") return;
    const voters = configuration.filter(({ voter }) => voter);
    const others = voters
      .flatMap((voter) => {
        const report = voter.id === id ? undefined : this.#freeSpaceReports.get(voter.id);
        const isRecent = report !== undefined && clock.nowMs() - report.atMs < this.#maxFreeSpaceReportAgeMs;
        return isRecent ? [{ id: voter.id, availableBytes: report.availableBytes }] : [];
      })
      .toSorted(
        (a, b) => Number(a.availableBytes < b.availableBytes) - Number(a.availableBytes > b.availableBytes),
      );
    const needed = majority(voters.length);
    this.#bytesFreeOnMajorityOfDisks = others[needed - 2]?.availableBytes ?? Infinity;
    if ((others[needed - 1]?.availableBytes ?? 0) >= MIN_FREE_DISK_BYTES_ON_NEXT_LEADER)
      this.#nextLeaderIfDiskFills = others[0]?.id ?? null;
  }
}
