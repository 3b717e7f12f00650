/** Early warnings about a member's disk, memory, connections and certificates, raised before calls fail. */
import { LOW_DISK_WARNING_BYTES } from "../engine/node/maintenance/disk-policy.ts";
import type { ServerStatus, Vitals } from "../net/wire/wire.ts";
import { WARN_SECONDS_BEFORE_CERT_EXPIRY } from "../net/grpc/tls/certificate-warning.ts";

type ResourceWarningKind =
  | "certificateExpired"
  | "certificateExpires"
  | "diskLow"
  | "diskSlow"
  | "quotaLow"
  | "indexLow"
  | "memoryLow"
  | "largeCallsWait"
  | "descriptorsLow"
  | "repaired";

/** `text` is a sentence without its subject. The caller puts the member's name in front. */
type Warning = readonly [kind: ResourceWarningKind, text: string];

/** The fraction of a limit at which a warning is raised. The alert rules use the same threshold. */
const WARN_AT_FRACTION_OF_LIMIT = 0.9;
/**
 * The warning threshold for the key index's memory. It is above WARN_AT_FRACTION_OF_LIMIT because a healthy member can stay
 * at 90% of the limit, the level at which its history is compacted.
 */
const WARN_AT_FRACTION_OF_KEY_INDEX_LIMIT = 0.95;

/** Returns a member's resource warnings. */
export function resourceWarnings(server: ServerStatus): readonly Warning[] {
  const { vitals } = server;
  if (!vitals) return diskWarnings(server);
  return [
    ...diskWarnings(server),
    ...resourceLimitWarnings(server, vitals),
    ...gateWarnings(vitals),
    ...certificateWarnings(vitals),
  ];
}

function diskWarnings({ vitals, usage, diskFull, diskShort, diskFailing }: ServerStatus): readonly Warning[] {
  const warnings: Warning[] = [];
  const freeBytes = (vitals ?? usage)?.freeDiskBytes ?? Infinity;
  const storeBytes = vitals?.storeBytes ?? 0;
  const isLow =
    freeBytes < LOW_DISK_WARNING_BYTES || storeBytes >= WARN_AT_FRACTION_OF_LIMIT * (storeBytes + freeBytes);
  if (isLow && !diskFull && !diskShort) {
    const mebibytes = Math.max(LOW_DISK_WARNING_BYTES / 2 ** 20, Math.floor(freeBytes / 2 ** 20) + 1);
    warnings.push([
      "diskLow",
      `has less than ${mebibytes} MiB of free disk space. Free some before writes stop.`,
    ]);
  }
  if (vitals?.slowSyncMs !== undefined) {
    warnings.push([
      "diskSlow",
      `has a slow disk: its last fsyncs took up to ${vitals.slowSyncMs} ms. Stop other work on that disk, or use a faster one.`,
    ]);
  }
  if (vitals?.hasRecentRepair && !diskFailing)
    warnings.push([
      "repaired",
      "has repaired damage in its files within the last day. Read its log, and check its disk.",
    ]);
  return warnings;
}

function resourceLimitWarnings({ alarms = [], indexFull }: ServerStatus, vitals: Vitals): readonly Warning[] {
  return [
    ...nearLimitWarning(
      "quotaLow",
      vitals.storeBytes,
      alarms.includes("NOSPACE") ? Infinity : (vitals.quotaBytes ?? Infinity),
      "its quota. Delete keys and compact, or raise the quota.",
    ),
    ...nearLimitWarning(
      "indexLow",
      vitals.indexBytes,
      indexFull ? Infinity : vitals.indexLimitBytes,
      "the memory for its keys. Delete keys and compact, or add memory.",
    ),
    ...nearLimitWarning(
      "memoryLow",
      vitals.memoryBytes,
      vitals.memoryLimitBytes,
      "its memory. Add memory, or reduce the load.",
    ),
    ...nearLimitWarning(
      "descriptorsLow",
      vitals.connections,
      vitals.connectionsLimit,
      `its ${vitals.connectionsLimit} connections. Find the client that opens them, or raise the limit of open files (ulimit -n).`,
    ),
  ];
}

function gateWarnings({ hasLongGateWaits }: Vitals): readonly Warning[] {
  const text =
    'lets large calls wait for seconds, because others hold its memory for answers. Find the slow or heavy clients with "raftkv top", or add memory.';
  return hasLongGateWaits === true ? [["largeCallsWait", text]] : [];
}

function nearLimitWarning(
  kind: ResourceWarningKind,
  used: number,
  limit: number,
  text: string,
): readonly Warning[] {
  const share = kind === "indexLow" ? WARN_AT_FRACTION_OF_KEY_INDEX_LIMIT : WARN_AT_FRACTION_OF_LIMIT;
  return used >= share * limit ? [[kind, `uses ${Math.floor((100 * used) / limit)} % of ${text}`]] : [];
}

export function certificateWarnings({
  certificateFile,
  certificateSecondsLeft = Infinity,
  certificateWarningSeconds = WARN_SECONDS_BEFORE_CERT_EXPIRY,
}: Pick<
  Vitals,
  "certificateFile" | "certificateSecondsLeft" | "certificateWarningSeconds"
>): readonly Warning[] {
  if (certificateSecondsLeft >= certificateWarningSeconds) return [];
  const advice = `Replace ${certificateFile}; that needs no restart.`;
  if (certificateSecondsLeft < 0)
    return [["certificateExpired", `has an expired certificate, so new connections fail. ${advice}`]];
  const days = Math.round(certificateSecondsLeft / 86_400);
  const hours = Math.ceil(certificateSecondsLeft / 3600);
  const when = days >= 2 ? `in ${days} days` : hours > 1 ? `within ${hours} hours` : "within an hour";
  return [["certificateExpires", `has a certificate that expires ${when}. ${advice}`]];
}
