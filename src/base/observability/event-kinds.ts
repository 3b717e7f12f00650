/** The kinds of events that members record. docs/events.md explains them. */

export type EventLevel = "info" | "warn" | "error";

interface EventKindTraits {
  readonly level: EventLevel;
  /**
   * The text that non-root callers see in place of the event's full text, which may contain names, keys, paths or
   * addresses. null if the full text is safe for everyone.
   */
  readonly redacted: string | null;
}

export const EVENT_KINDS = {
  started: { level: "info", redacted: null },
  stopped: { level: "info", redacted: null },
  crashed: { level: "error", redacted: null },
  failed: { level: "error", redacted: "ended with an error" },
  paused: { level: "warn", redacted: null },
  unreachable: { level: "warn", redacted: null },
  reachable: { level: "info", redacted: null },
  noLeader: { level: "error", redacted: null },
  leaderFound: { level: "info", redacted: null },
  resigned: { level: "info", redacted: null },
  elected: { level: "info", redacted: null },
  added: { level: "info", redacted: "was added" },
  promoted: { level: "info", redacted: null },
  moved: { level: "info", redacted: "got another address" },
  rejoined: { level: "warn", redacted: null },
  restored: { level: "warn", redacted: null },
  replacedCluster: { level: "warn", redacted: null },
  converted: { level: "info", redacted: null },
  restoreUndone: { level: "warn", redacted: null },
  removed: { level: "info", redacted: null },
  upgraded: { level: "info", redacted: null },
  userChanged: { level: "info", redacted: "a user was changed" },
  roleChanged: { level: "info", redacted: "a role was changed" },
  authChanged: { level: "warn", redacted: null },
  limitChanged: { level: "info", redacted: "a limit was changed" },
  compacted: { level: "info", redacted: null },
  alarmRaised: { level: "error", redacted: null },
  alarmEnded: { level: "info", redacted: null },
  snapshotDownloaded: { level: "info", redacted: null },
  loginFailed: { level: "warn", redacted: null },
  snapshotSent: { level: "info", redacted: null },
  damage: { level: "error", redacted: "found damage in its files" },
  repaired: { level: "warn", redacted: "repaired its files" },
  startedFromCopy: { level: "warn", redacted: null },
  diskFull: { level: "error", redacted: null },
  diskHasSpace: { level: "info", redacted: null },
  diskStalled: { level: "error", redacted: null },
  diskResponds: { level: "info", redacted: null },
  slowDisk: { level: "warn", redacted: "has a slow disk" },
  slowLink: { level: "warn", redacted: "has a slow link to a member" },
  limitReached: { level: "warn", redacted: "has reached a limit" },
  clockJumped: { level: "warn", redacted: null },
  backupChanged: { level: "info", redacted: "an archive was added or given up" },
  backupFailing: { level: "error", redacted: "a continuous backup has a problem" },
  backupHealthy: { level: "info", redacted: "a continuous backup works" },
  standbyChanged: { level: "warn", redacted: null },
  journalDamaged: { level: "warn", redacted: null },
  warning: { level: "warn", redacted: "logged a warning" },
  error: { level: "error", redacted: "logged an error" },
} as const satisfies Record<string, EventKindTraits>;

export type EventKind = keyof typeof EVENT_KINDS;

/**
 * Returns an event kind's level, and the redacted text that non-root callers see. Unknown kinds from later releases get
 * safe defaults.
 */
export function eventKindTraits(kind: string): EventKindTraits {
  return Object.hasOwn(EVENT_KINDS, kind)
    ? EVENT_KINDS[kind as EventKind]
    : { level: "info", redacted: kind };
}

export function eventKindLevel(kind: string): EventLevel {
  return eventKindTraits(kind).level;
}
