/**
 * Tracks a member's recent incidents, such as crashes, which `raftkv check` reports even if the member is healthy now
 * (health/incidents.ts).
 */
import { gauge, type Metric } from "../../base/observability/metrics.ts";
import { DAY_MS } from "../../base/time.ts";
import { resolve } from "node:path";
import type { Journal } from "../../api/journal/journal.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { OperatingSystem } from "../system.ts";
import type { ClaimArgs, JournalEvent, Vitals } from "../../../proto/raft.ts";

/**
 * If another cluster has this member's address in its member list, it says so with a Claim RPC every five seconds.
 * `raftkv check` reports the conflict for this long after the last RPC.
 */
const REPORT_ADDRESS_CONFLICT_FOR_MS = 15_000;

const TEXTS_FOR_RESTORE_WITHOUT_EFFECT = {
  flag: "was started with --restore, but rejoined the running cluster: nothing was restored",
  etcdutl: "was started with files from etcdutl, but rejoined the running cluster: nothing was restored",
  retired: "was started with files from before a rejoin, and set them aside: nothing was restored from them",
} as const;

type WhyRestoreHadNoEffect = keyof typeof TEXTS_FOR_RESTORE_WITHOUT_EFFECT;

const STARTUP_KINDS_THAT_MAY_LOSE_DATA: ReadonlySet<string> = new Set([
  "replacedCluster",
  "restored",
  "startedFromCopy",
]);

/**
 * A set-aside directory that an operator should inspect. "writes" means that it may hold writes that the cluster lacks.
 * "lostEnd" means that entries were lost from the end of a log.
 */
export interface SetAsideDirForOperatorReview {
  readonly path: string;
  readonly kind: "writes" | "lostEnd";
}

export class IncidentTracker {
  /** Lists the set-aside directories that only an operator may delete. set-aside-keeper.ts replaces this default function. */
  setAsideDirsForOperatorReview: () => readonly SetAsideDirForOperatorReview[] = () => [];
  /**
   * What the operator should do about a missing leader; "" if nothing. Only --auto-join members set it; for others it
   * is null.
   */
  recoveryAdvice: string | null = null;
  /** The last recovery order that this member has permanently refused because the cluster still worked; "" if there is none. */
  invalidatedRecoveryOrderText = "";
  forceNewClusterMarkerPath = "";
  needsThirdMember = false;
  /** Whether --restore is new at this start, although the member already had files. */
  hasUnusedRestoreFlag = false;
  /** The recorder replaces this default function once the node exists. */
  isRevisionJumpPostponed: () => boolean = () => false;
  /** The TERM of the last order to force that this process has printed (peer-hint.ts). */
  printedOrderTerm: number | null = null;
  readonly #journal: Journal;
  readonly #system: Pick<OperatingSystem, "clock" | "nowEpochMs">;
  /** The wall-clock times of the crashes since the last clean stop. */
  #crashTimesMs: readonly number[] = [];
  #lastRestoreWithoutEffect: { readonly cause: WhyRestoreHadNoEffect; readonly atMs: number } | null = null;
  #conflictingCluster:
    (Pick<Vitals, "claimedBy" | "claimedAt" | "hasRival"> & { readonly atMs: number }) | null = null;
  #lastStartupThatMayHaveLostData: JournalEvent | undefined;

  constructor(journal: Journal, system: Pick<OperatingSystem, "clock" | "nowEpochMs">) {
    this.#journal = journal;
    this.#system = system;
  }

  /**
   * Finds the member's past crashes in the journal. Also finds the last start that may have lost writes, such as a
   * restore. Call it once the journal's file has been read.
   */
  loadFromJournal(id: MemberId): void {
    const own = this.#journal.events.filter(({ member }) => member === id);
    this.#lastStartupThatMayHaveLostData = own.findLast(({ kind }) =>
      STARTUP_KINDS_THAT_MAY_LOSE_DATA.has(kind),
    );
    this.#crashTimesMs = own
      .slice(own.findLastIndex(({ kind }) => kind === "stopped") + 1)
      .filter(({ kind }) => kind === "crashed" || kind === "failed")
      .map(({ timeMs }) => timeMs);
  }

  /** Records that a restore had no effect: the member found its cluster still running, and rejoined it instead. */
  recordRestoreWithoutEffect(cause: WhyRestoreHadNoEffect): void {
    this.#lastRestoreWithoutEffect = { cause, atMs: this.#system.clock.nowMs() };
    this.#journal.record({ kind: "restoreUndone", cause, text: TEXTS_FOR_RESTORE_WITHOUT_EFFECT[cause] });
  }

  /** Records that another cluster has this member's address in its member list. */
  recordAddressConflict({ clusterId, id, members }: ClaimArgs): void {
    const others = members.filter((member) => member.id !== id);
    const claimedAt = others.map(({ address }) => address).join();
    this.#conflictingCluster = { claimedBy: clusterId, claimedAt, atMs: this.#system.clock.nowMs() };
  }

  /** Records a split brain: this cluster and another running cluster were both created to replace the same lost cluster. */
  recordCompetingCluster(clusterId: string, members: readonly { readonly address: string }[]): void {
    const claimedAt = members.map(({ address }) => address).join();
    this.#conflictingCluster = {
      claimedBy: clusterId,
      claimedAt,
      hasRival: true,
      atMs: this.#system.clock.nowMs(),
    };
  }

  metrics(): readonly Metric[] {
    return [
      gauge(
        "raftkv_recent_crashes",
        "Crashes within a day, since the last clean stop.",
        this.vitals.crashes ?? 0,
      ),
    ];
  }

  get vitals(): Partial<Vitals> {
    const { clock, nowEpochMs } = this.#system;
    const isRecent = (timeMs: number): boolean => Math.abs(nowEpochMs() - timeMs) < DAY_MS;
    const crashes = this.#crashTimesMs.filter(isRecent).length;
    const { writes, lostEnd } = Object.groupBy(this.setAsideDirsForOperatorReview(), ({ kind }) => kind);
    const { cause, atMs: undoneMs = 0 } = this.#lastRestoreWithoutEffect ?? {};
    const { atMs: claimedMs, ...claim } = this.#conflictingCluster ?? { atMs: -Infinity };
    return {
      ...(this.recoveryAdvice !== null && { recoveryAdvice: this.recoveryAdvice }),
      ...(this.invalidatedRecoveryOrderText !== "" && { refusedOrder: this.invalidatedRecoveryOrderText }),
      ...(this.forceNewClusterMarkerPath !== "" && { forceMark: this.forceNewClusterMarkerPath }),
      ...(this.printedOrderTerm !== null && { printedOrderTerm: this.printedOrderTerm }),
      ...(this.needsThirdMember && { needsThirdMember: true }),
      ...(writes && { setAsideWrites: formatPathsAsLines(writes) }),
      ...(lostEnd && { lostEnds: formatPathsAsLines(lostEnd) }),
      ...(this.#lastStartupThatMayHaveLostData &&
        isRecent(this.#lastStartupThatMayHaveLostData.timeMs) && {
          lossyStart: this.#lastStartupThatMayHaveLostData.kind,
        }),
      ...(crashes > 0 && { crashes }),
      ...((cause === "flag" || cause === "etcdutl") && { ignoresRestore: true }),
      ...(this.hasUnusedRestoreFlag && cause === undefined && { hasUnusedRestoreFlag: true }),
      ...(this.isRevisionJumpPostponed() && { awaitsRevisionJump: true }),
      ...(cause === "retired" && clock.nowMs() - undoneMs < DAY_MS && { hadRetiredFiles: true }),
      ...(clock.nowMs() - claimedMs < REPORT_ADDRESS_CONFLICT_FOR_MS && claim),
    };
  }
}

function formatPathsAsLines(directories: readonly SetAsideDirForOperatorReview[]): string {
  return directories.map(({ path }) => resolve(path)).join("\n");
}
