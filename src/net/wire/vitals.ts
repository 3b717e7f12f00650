/** How near a member is to its limits. client/problems.ts judges it. See raft.proto for the fields. */
export interface Vitals {
  readonly memoryBytes: number;
  readonly memoryLimitBytes: number;
  readonly indexBytes: number;
  readonly indexLimitBytes: number;
  readonly storeBytes: number;
  readonly quotaBytes?: number;
  readonly freeDiskBytes?: number;
  readonly connections: number;
  readonly connectionsLimit: number;
  readonly slowSyncMs?: number;
  readonly certificateFile?: string;
  readonly certificateSecondsLeft?: number;
  readonly hasRecentRepair: boolean;
  readonly hasRefusingQuota: boolean;
  readonly hasDelayingRate: boolean;
}

export const CERTIFICATE_WARNING_SECONDS: number = 30 * 86_400;

/** How the keys of a member compare to those of most others. */
export interface MemberVerdict {
  readonly id: number;
  readonly state: "equal" | "differs" | "unknown";
  readonly why: string;
}

export interface Comparison {
  readonly verdicts: readonly MemberVerdict[];
}
