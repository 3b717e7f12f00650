import { setTimeout as sleep } from "node:timers/promises";
import { RaftKvError } from "../../../base/errors.ts";
import { highestCommitIndex, assessSafeToStop } from "../../../health/stopping.ts";
import {
  maxBackupLagMs,
  informationalClusterNotices,
  clusterProblems,
  problem,
  clusterMismatchProblem,
  type Problem,
} from "../../../health/problems.ts";
import { parenthesizedMemberName } from "../../../health/naming.ts";
import { FrontendClient } from "../../../client/commands/frontend-client.ts";
import type { MemberStatus, MemberVerdict } from "../../../net/wire/wire.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { option } from "../../shared/command.ts";
import { memberSelectorReader, findServerId } from "../../shared/named-member.ts";
import { verdictResult, type FinishedCommand } from "../../shared/result.ts";
import { formatBackupSummary, problemLine } from "./status.ts";
import { mergeArchiveStatuses } from "../../../health/archives.ts";
import { systemClock } from "../../../net/system-clock.ts";
import { clientCertificateWarnings } from "./client-certificates.ts";
import { connectionFlagsForAdvice } from "../../shared/connection/call-flags.ts";
import { probeFormerSourceAddresses } from "../follow/former-source.ts";
import { peerAccessNotes } from "../../../health/peer-access.ts";
import { voterLayoutNotes, voterLayoutProblems } from "../../../health/voter-layout.ts";
import { findUpgradeRefusals } from "./upgrade-refusals.ts";
import { surveyEndpoints } from "./survey.ts";
import type { SuggestedConnectionFlags } from "../../../health/command-text.ts";
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { describeUpgradeWait } from "../../../health/upgrade.ts";

/**
 * How long `raftkv check --stop` waits for lagging followers to receive the entries that were committed before the
 * check began.
 */
const FOLLOWER_CATCH_UP_WAIT_MS = 500;

export const checkClusterCommand = defineClientCommand({
  name: "check",
  summary: "Say what needs attention, or whether a member can be stopped",
  details:
    "Makes a linearizable read at each member, and compares their keys, users and leases. " +
    "Exits with 1 if anything needs attention: alarms, members that are down or behind, a cluster of two voters, slow disks, space, memory, connections, " +
    "certificates, clocks, mixed versions, peer ports that bypass the login, members or frontends of 0.8 that this release would refuse, repairs, a limit that refuses writes, a backup or a standby that is behind, or a source that runs after a takeover. A rate that delays calls is only " +
    "a note, and so is a connected client whose certificate expires. With --stop, exits with 1 if that member should keep running.",
  options: {
    stop: option(
      "MEMBER",
      memberSelectorReader,
      "Only answer whether the member with this name or id can be stopped now",
    ),
  },
  loginUnavailableAdvice:
    "Instead of --user, use --secret FILE on the machine of a member, or a client certificate",
  failureMeansNo: true,
  defaultTimeoutSeconds: 30,
  examples: ["check", "check --stop 2"],
  async run(values) {
    const { stop, timeout, dialer } = values;
    const endMs = systemClock.nowMs() + timeout;
    const { mainCluster, otherClusters, frontends, frontendProblems, notes } = await surveyEndpoints(values);
    const { address, members, arrivedMs } = mainCluster;
    const flags = connectionFlagsForAdvice(values, address);
    using frontend = new FrontendClient(address, timeout, dialer);
    if (stop !== null) return await checkSafeToStop(frontend, members, findServerId(members, stop), flags);
    const leftMs = (): number => Math.max(1, Math.ceil(endMs - systemClock.nowMs()));
    const takenOver = members.find(({ server }) => server?.takenOver)?.server?.takenOver;
    const [verdicts, clientNotes, source, upgrade] = await Promise.all([
      requestMemberComparison(frontend, members, leftMs),
      clientCertificateWarnings(frontend, members, leftMs()),
      takenOver ? probeFormerSourceAddresses(takenOver, values) : { problems: [], notes: [] },
      findUpgradeRefusals(members, frontends, values),
    ]);
    const problems = [
      ...source.problems.map((text) => problem("sourceRuns", null, text)),
      ...otherClusters.map((stranger) =>
        clusterMismatchProblem(mainCluster, stranger, connectionFlagsForAdvice(values, stranger.address)),
      ),
      ...clusterProblems(members, arrivedMs, verdicts, flags),
      ...frontendProblems,
      ...upgrade.problems,
      ...voterLayoutProblems(members, flags),
    ];
    return healthReport(members, problems, [
      ...notes,
      ...informationalClusterNotices(members, flags),
      ...voterLayoutNotes(members, flags),
      ...clientNotes,
      ...source.notes,
      ...peerAccessNotes(members),
      ...upgrade.notes,
      ...describeUpgradeWait(members, flags),
    ]);
  },
});

async function requestMemberComparison(
  frontend: FrontendClient,
  members: readonly MemberStatus[],
  leftMs: () => number,
): Promise<readonly MemberVerdict[]> {
  try {
    return (await frontend.call("CompareMembers", {}, leftMs())).verdicts;
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    return members.map(({ id }) => ({ id, state: "unknown", why: error.message }));
  }
}

function healthReport(
  members: readonly MemberStatus[],
  problems: readonly Problem[],
  notes: readonly string[],
): FinishedCommand {
  const backupLagMs = maxBackupLagMs(members);
  const ok = problems.length === 0;
  const lines = [
    ...(ok ? ["Nothing needs attention."] : problems.map(problemLine)),
    ...notes.map((note) => `note: ${escapeUnprintable(note)}`),
    backupLagMs === null
      ? "backup: no agent of a continuous backup has reported"
      : formatBackupSummary(members),
  ];
  return verdictResult(ok, lines.join("\n"), {
    ok,
    problems,
    notes,
    backupLagMs,
    archives: mergeArchiveStatuses(members),
  });
}

async function checkSafeToStop(
  frontend: FrontendClient,
  first: readonly MemberStatus[],
  id: number,
  flags: SuggestedConnectionFlags,
): Promise<FinishedCommand> {
  if (!first.some((member) => member.id === id)) {
    const ids = first.map((member) => member.id).join(", ");
    throw new RaftKvError("invalidArgument", `server ${id} is not a member: use one of the servers ${ids}`);
  }
  const committedIndex = highestCommitIndex(first);
  let members = first;
  if (members.some(({ server }) => server !== null && server.lastLogIndex < committedIndex)) {
    await sleep(FOLLOWER_CATCH_UP_WAIT_MS);
    ({ members } = await frontend.call("Status", {}));
  }
  const { canStop, reasons } = assessSafeToStop(members, id, committedIndex, flags);
  const name = `${id}${parenthesizedMemberName(members, id)}`;
  const lines = [
    canStop ? `Server ${name} can be stopped now.` : `Do not stop server ${name} now.`,
    ...reasons,
  ];
  const text = lines.map((line) => escapeUnprintable(line)).join("\n");
  return verdictResult(canStop, text, { ok: canStop, id, reasons });
}
