/**
 * Builds warnings and notes about a member's past incidents (server/recording/incidents.ts). The caller puts the
 * member's name before each text.
 */
import {
  kubectlCommandText,
  offlineBackupCommand,
  podNameAt,
  quotedCommand,
  raftkvCommandText,
  type SuggestedConnectionFlags,
} from "./command-text.ts";
import type { ServerStatus } from "../../proto/raft.ts";

/** This many crashes in a day cause a warning. Fewer may be just a power cut and a reboot. */
const MIN_CRASHES_FOR_WARNING = 3;
/** The crash warning ends once a member has been up for this long. */
const UPTIME_TO_CLEAR_CRASH_WARNING_MS = 3_600_000;

const DATA_LOSS_NOTES: Readonly<Record<string, string>> = {
  replacedCluster:
    "has replaced its former cluster within the last day, at the request of an operator. Writes of that cluster may be missing.",
  restored: "has restored a backup within the last day. Writes after that backup are missing.",
  startedFromCopy:
    "has started from files that look like a copy within the last day. Any writes after the copy are missing, unless other members had them.",
};

type IncidentWarning = readonly [
  kind: "crashing" | "restoreUndone" | "passwordUnused" | "otherCluster" | "writesLost" | "writesSetAside",
  text: string,
];

export function incidentWarnings(
  server: ServerStatus,
  flags: SuggestedConnectionFlags,
  address: string = "",
): readonly IncidentWarning[] {
  const {
    ignoresRestore,
    hasUnusedRestoreFlag,
    hasUnusedRootPassword,
    awaitsRevisionJump,
    claimedBy,
    claimedAt = "",
    hasRival,
    setAsideWrites,
    lostEnds,
  } = server.vitals ?? {};
  const warnings: IncidentWarning[] = [];
  if (isCrashLooping(server))
    warnings.push([
      "crashing",
      `${crashText(server, flags)} This warning ends when it has run for an hour, or with a clean restart.`,
    ]);
  if (ignoresRestore || hasUnusedRestoreFlag)
    warnings.push([
      "restoreUndone",
      (ignoresRestore
        ? "was started with --restore or with files from etcdutl, but has rejoined the running cluster, so nothing was restored. "
        : "was started with --restore, but already had data, so nothing was restored. ") +
        `To restore, run ${raftkvCommandText(flags, "snapshot", "save", "before-restore.backup")}, stop all members, move their files away, and only then ` +
        "restore the backup at each. That loses the writes since the backup. To keep the present data, restart it without --restore.",
    ]);
  if (awaitsRevisionJump)
    warnings.push([
      "writesLost",
      "leads a cluster that has started from copied files, and may give out the revisions of lost writes again. Watchers and caches " +
        `then keep lost values. Once all members run this release, ${raftkvCommandText(flags, "upgrade", "finish")} lets the revision jump, ` +
        "which ends the way back and the history until then, and makes a standby wait for --reload. " +
        "Otherwise restart the watchers and caches, and end this warning by restarting each member with --bump-revision 0.",
    ]);
  if (hasUnusedRootPassword)
    warnings.push([
      "passwordUnused",
      "has a password for root that is unused: authentication is disabled, and only a new cluster enables it by itself. " +
        `Create root and the users that your clients need, and run ${raftkvCommandText(flags, "auth", "enable")}. ` +
        "To leave the cluster open, restart it without the password.",
    ]);
  for (const path of lostEnds?.split("\n") ?? [])
    warnings.push([
      "writesLost",
      "has started from a copy whose log lacks synced entries, so acknowledged writes may be missing. Either they were made during the copying, " +
        "or the log was damaged. If you need them, go back to the original files, or restore a backup. " +
        `To accept the loss, run ${quotedCommand("rm", "-r", path)} on its machine.`,
    ]);
  for (const path of setAsideWrites?.split("\n") ?? [])
    warnings.push([
      "writesSetAside",
      `keeps old files that may have acknowledged writes which the cluster lacks. ${setAsideDirAdvice(server, address, path)}`,
    ]);
  const relation = hasRival ? "shares a former history with it" : "lists a member at its address";
  if (claimedBy)
    warnings.push([
      "otherCluster",
      `serves cluster ${server.clusterId}, but the running cluster ${claimedBy} ${relation}, and has other data. ` +
        `If that cluster is given up, stop its members. Otherwise run ${quotedCommand("raftkv", "check", "--address", claimedAt)} with its credentials.`,
    ]);
  return warnings;
}

export function incidentNotes(server: ServerStatus, flags: SuggestedConnectionFlags): readonly string[] {
  const { crashes = 0, hadRetiredFiles, lossyStart = "" } = server.vitals ?? {};
  const loss = DATA_LOSS_NOTES[lossyStart];
  const retired =
    "was started with files from before a rejoin. It has set them aside, and has the data of the others. If they were put back as a restore, nothing was restored.";
  return [
    ...(crashes > 0 && !isCrashLooping(server) ? [crashText(server, flags)] : []),
    ...(hadRetiredFiles ? [retired] : []),
    ...(loss === undefined ? [] : [loss]),
  ];
}

/** Returns how to back up and discard a set-aside directory. Each directory gets its own output file, so none is overwritten. */
function setAsideDirAdvice({ id }: ServerStatus, address: string, path: string): string {
  const copy = `${path.split("/").at(-1)}-of-${id}`;
  const pod = podNameAt(address);
  if (pod === null)
    return (
      `On its machine, save them with ${offlineBackupCommand(path, `${copy}.backup`)}, ` +
      `or copy that directory if it is damaged. Then discard them with ${quotedCommand("rm", "-r", path)}.`
    );
  const save = quotedCommand("raftkv", "snapshot", "save", `${copy}.backup`, "--data-dir", copy);
  return (
    `Saving them takes as much memory as a member, so copy them out of its pod with ${kubectlCommandText(address, "cp", `${pod}:${path}`, copy)}. ` +
    `Run ${save}, or keep the copy if it is damaged. Then discard them with ${kubectlCommandText(address, "exec", pod, "--", "rm", "-r", path)}.`
  );
}

function isCrashLooping({ vitals, uptimeMs = 0 }: ServerStatus): boolean {
  return (vitals?.crashes ?? 0) >= MIN_CRASHES_FOR_WARNING && uptimeMs < UPTIME_TO_CLEAR_CRASH_WARNING_MS;
}

function crashText({ vitals }: ServerStatus, flags: SuggestedConnectionFlags): string {
  const times = vitals?.crashes === 1 ? "once" : `${vitals?.crashes} times`;
  return `has crashed or failed ${times} within a day. ${raftkvCommandText(flags, "events", "--since", "24h")} shows when. Its log or that of the kernel has the cause.`;
}
