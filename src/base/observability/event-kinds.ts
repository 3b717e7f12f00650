/** The kinds of events that members record. docs/monitoring.md explains them. */

export type EventLevel = "info" | "warn" | "error";

interface EventKindTraits {
  readonly level: EventLevel;
  /**
   * The text that non-root callers see in place of the event's full text, which may contain names, keys, paths or
   * addresses. null if the full text is safe for everyone.
   */
  readonly redactedText: string | null;
}

export const EVENT_KINDS = {
  started: { level: "info", redactedText: null },
  stopped: { level: "info", redactedText: null },
  killed: { level: "warn", redactedText: null },
  crashed: { level: "error", redactedText: null },
  failed: { level: "error", redactedText: "ended with an error" },
  paused: { level: "warn", redactedText: null },
  unreachable: { level: "warn", redactedText: null },
  reachable: { level: "info", redactedText: null },
  noLeader: { level: "error", redactedText: null },
  leaderFound: { level: "info", redactedText: null },
  resigned: { level: "info", redactedText: null },
  elected: { level: "info", redactedText: null },
  added: { level: "info", redactedText: "was added" },
  promoted: { level: "info", redactedText: null },
  moved: { level: "info", redactedText: "got another address" },
  rejoined: { level: "warn", redactedText: null },
  restored: { level: "warn", redactedText: null },
  replacedCluster: { level: "warn", redactedText: null },
  converted: { level: "info", redactedText: null },
  restoreUndone: { level: "warn", redactedText: null },
  removed: { level: "info", redactedText: null },
  upgraded: { level: "info", redactedText: null },
  userChanged: { level: "info", redactedText: "a user was changed" },
  roleChanged: { level: "info", redactedText: "a role was changed" },
  authChanged: { level: "warn", redactedText: null },
  limitChanged: { level: "info", redactedText: "a limit was changed" },
  compacted: { level: "info", redactedText: null },
  alarmRaised: { level: "error", redactedText: null },
  alarmEnded: { level: "info", redactedText: null },
  snapshotDownloaded: { level: "info", redactedText: null },
  loginFailed: { level: "warn", redactedText: null },
  snapshotSent: { level: "info", redactedText: null },
  damage: { level: "error", redactedText: "found damage in its files" },
  repaired: { level: "warn", redactedText: "repaired its files" },
  startedFromCopy: { level: "warn", redactedText: null },
  revisionJumped: { level: "warn", redactedText: null },
  diskFull: { level: "error", redactedText: null },
  diskHasSpace: { level: "info", redactedText: null },
  diskStalled: { level: "error", redactedText: null },
  diskResponds: { level: "info", redactedText: null },
  slowDisk: { level: "warn", redactedText: "has a slow disk" },
  slowLink: { level: "warn", redactedText: "has a slow link to a member" },
  limitReached: { level: "warn", redactedText: "has reached a limit" },
  clockJumped: { level: "warn", redactedText: null },
  backupChanged: { level: "info", redactedText: "an archive was added or given up" },
  backupFailing: { level: "error", redactedText: "a continuous backup has a problem" },
  backupHealthy: { level: "info", redactedText: "a continuous backup works" },
  standbyChanged: { level: "warn", redactedText: null },
  journalDamaged: { level: "warn", redactedText: null },
  warning: { level: "warn", redactedText: "logged a warning" },
  error: { level: "error", redactedText: "logged an error" },
} as const satisfies Record<string, EventKindTraits>;

export type EventKind = keyof typeof EVENT_KINDS;

/**
 * Returns an event kind's level, and the redacted text that non-root callers see. Unknown kinds from later releases get
 * safe defaults.
 */
export function eventKindTraits(kind: string): EventKindTraits {
  return Object.hasOwn(EVENT_KINDS, kind)
    ? EVENT_KINDS[kind as EventKind]
    : { level: "info", redactedText: kind };
}

export function eventKindLevel(kind: string): EventLevel {
  return eventKindTraits(kind).level;
}
