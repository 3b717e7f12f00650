/** What has happened to a member that works now (server/recording/incidents.ts). The texts follow the name of the member. */
import type { ServerStatus } from "../../net/wire/wire.ts";
import { quotedCommand, raftkv, type CallFlags } from "./command-text.ts";

/** Fewer can be a power cut and a reboot. */
const REPEATED_CRASHES = 3;
/** A member that has run for so long has recovered. */
const STABLE_MS = 3_600_000;

type Warning = readonly [kind: "crashing" | "restoreUndone" | "otherCluster", text: string];

export function incidentWarnings(server: ServerStatus, flags: CallFlags): readonly Warning[] {
  const { ignoresRestore, claimedBy, claimedAt = "" } = server.vitals ?? {};
  const warnings: Warning[] = [];
  if (isCrashing(server))
    warnings.push([
      "crashing",
      `${crashText(server, flags)} This warning ends when it has run for an hour, or with a clean restart.`,
    ]);
  if (ignoresRestore)
    warnings.push([
      "restoreUndone",
      "was started with --restore, but has rejoined the running cluster, so nothing was restored. " +
        `To restore, run ${raftkv(flags, "snapshot", "save", "before-restore.backup")}, stop all members, move their files away, and only then ` +
        "start them with --restore. That loses the writes since the backup. To keep the present data, restart it without --restore.",
    ]);
  if (claimedBy)
    warnings.push([
      "otherCluster",
      `serves cluster ${server.clusterId}, but the running cluster ${claimedBy} lists a member at its address, and has other data. ` +
        `If that cluster is given up, stop its members. Otherwise run ${quotedCommand("raftkv", "check", "--address", claimedAt)} with its credentials.`,
    ]);
  return warnings;
}

export function incidentNotes(server: ServerStatus, flags: CallFlags): readonly string[] {
  const { crashes = 0, hadRetiredFiles } = server.vitals ?? {};
  const retired =
    "was started with files from before a rejoin. It has set them aside, and has the data of the others. If they were put back as a restore, nothing was restored.";
  return [
    ...(crashes > 0 && !isCrashing(server) ? [crashText(server, flags)] : []),
    ...(hadRetiredFiles ? [retired] : []),
  ];
}

function isCrashing({ vitals, uptimeMs = 0 }: ServerStatus): boolean {
  return (vitals?.crashes ?? 0) >= REPEATED_CRASHES && uptimeMs < STABLE_MS;
}

function crashText({ vitals }: ServerStatus, flags: CallFlags): string {
  const times = vitals?.crashes === 1 ? "once" : `${vitals?.crashes} times`;
  return `has crashed or failed ${times} within a day. ${raftkv(flags, "events", "--since", "24h")} shows when. Its log or that of the kernel has the cause.`;
}
