import { TlsHandshakeError } from "../../../client/commands/frontend-connection.ts";
import { maxBackupLagMs, clusterProblems, type Problem } from "../../../health/problems.ts";
import { RaftKvError } from "../../../base/errors.ts";
import type { FrontendClient } from "../../../client/commands/frontend-client.ts";
import { askWhyMemberIsNotServing } from "../../../client/commands/waiting-member.ts";
import { clusterVersionOrDefault } from "../../../engine/kv/cluster-version.ts";
import { leaderOf } from "../../../net/wire/leader-of.ts";
import type { ClusterStatus, MemberStatus } from "../../../net/wire/wire.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { successResult } from "../../shared/result.ts";
import { renderTable, type Cell } from "../../shared/table.ts";
import { MEMBER_NAME_HEADINGS, memberNameCells } from "../../shared/named-member.ts";
import { mergeArchiveStatuses, archiveSummaryLine, describeArchiveGaps } from "../../../health/archives.ts";
import type { TlsFiles } from "../../../net/grpc/tls/tls-credentials.ts";
import { formatDuration } from "../../../base/format.ts";
import { roundTripMs } from "../../../health/placement.ts";
import { standbySummaryLines } from "../../../health/standby.ts";
import { describeUpgradeWait, upgradeWaitOf } from "../../../health/upgrade.ts";
import { connectionFlagsForAdvice } from "../../shared/connection/call-flags.ts";
import { escapeUnprintable } from "../../../base/observability/printable.ts";

const HEADINGS = [
  "ID",
  "ADDRESS",
  "ROLE",
  "TERM",
  "COMMIT",
  "APPLIED",
  "SNAPSHOT",
  "KEYS",
  "PID",
  ...MEMBER_NAME_HEADINGS,
];

export const statusCommand = defineClientCommand({
  name: "status",
  summary: "Show the servers of the cluster and which of them is the leader",
  details:
    "COMMIT and APPLIED are the index of the last log entry that is committed and applied on the server, SNAPSHOT that " +
    "of its newest snapshot. A star marks the leader. The first line names servers that support another version than the cluster has. " +
    "The round trips between the servers, the time until which an upgrade can be taken back, and any problems are listed below the table. Problems do not change the exit code, as they do for raftkv check.",
  defaultTimeoutSeconds: 5,
  loginUnavailableAdvice: "This command also works without --user",
  async run(values) {
    const { address, tlsFiles, frontend } = values;
    const { clusterId, version, members } = await clusterStatus(frontend, address, tlsFiles);
    const leaderId = leaderOf({ members });
    const rows = members.map((member) => memberRow(member, leaderId).concat(memberNameCells(member)));
    const heading = `cluster ${clusterId}, ${leaderId === null ? "no leader" : `leader ${leaderId}`}`;
    const servers = members.flatMap(({ server }) => server ?? []);
    const versions = servers.map((server) => clusterVersionOrDefault(server.clusterVersion));
    const clusterVersion = versions.length === 0 ? null : Math.max(...versions);
    const flags = connectionFlagsForAdvice(values, address);
    const problems = clusterProblems(members, Date.now(), undefined, flags);
    const upgradeWait = upgradeWaitOf(members);
    const backupLagMs = maxBackupLagMs(members);
    const problemLines = problems.map((each) => problemLine({ ...each, text: each.summary ?? each.text }));
    const parts = [
      `${heading}, ${clusterVersionText(clusterVersion, members)}`,
      renderTable(HEADINGS, rows),
      ...roundTripLines(members),
      ...describeUpgradeWait(members, flags).map((text) => `upgrade: ${text}`),
      ...standbySummaryLines(members).map((note) => escapeUnprintable(note)),
      ...(backupLagMs === null ? [] : [formatBackupSummary(members)]),
      ...describeArchiveGaps(members).map((note) => `note: ${escapeUnprintable(note)}`),
      ...(problems.length === 0 ? [] : [problemLines.join("\n")]),
    ];
    return successResult(parts.join("\n\n"), {
      clusterId,
      leaderId,
      version,
      clusterVersion,
      ...(upgradeWait && { upgradeWaitEndsAt: upgradeWait.endsAt }),
      ...(backupLagMs === null ? {} : { backupLagMs, archives: mergeArchiveStatuses(members) }),
      members,
      problems,
    });
  },
});

/**
 * Resolves to the status of the cluster. If the member at `address` is not serving yet, rejects with the reason that
 * the member reports.
 */
export async function clusterStatus(
  frontend: FrontendClient,
  address: string,
  tlsFiles: TlsFiles | null,
): Promise<ClusterStatus> {
  return frontend.call("Status", {}).catch(async (error: unknown) => {
    // Skip `askWhyMemberIsNotServing` after a failed TLS handshake. Its HTTP request checks certificates less strictly, so
    // it could accept a server that was just rejected.
    const isSilent =
      error instanceof RaftKvError && error.code === "unavailable" && !(error instanceof TlsHandshakeError);
    const why = isSilent ? await askWhyMemberIsNotServing(address, tlsFiles) : null;
    throw why === null ? error : new RaftKvError("unavailable", why, { cause: error });
  });
}

export function formatBackupSummary(members: readonly MemberStatus[]): string {
  return mergeArchiveStatuses(members)
    .map((archive) => escapeUnprintable(`backup: ${archiveSummaryLine(archive)}`))
    .join("\n");
}

/** Formats a problem as one line. The text is escaped, because a member's name may contain a newline. */
export function problemLine({ severity, text }: Problem): string {
  return `${severity}: ${escapeUnprintable(text)}`;
}

function roundTripLines(members: readonly MemberStatus[]): readonly string[] {
  const pairs = members.flatMap(({ id: a }, at) =>
    members.slice(at + 1).flatMap(({ id: b }) => {
      const ms = roundTripMs(members, a, b);
      return ms === null ? [] : `${a}-${b} ${formatDuration(ms)}`;
    }),
  );
  return pairs.length === 0 ? [] : [`round trips: ${pairs.join(", ")}`];
}

function clusterVersionText(version: number | null, members: readonly MemberStatus[]): string {
  const others = members.flatMap(({ id, server }) => {
    const supported = clusterVersionOrDefault(server?.supportedVersion);
    return server === null || supported === version ? [] : [`server ${id} supports ${supported}`];
  });
  return `cluster version ${version ?? "unknown"}${others.length === 0 ? "" : ` (${others.join(", ")})`}`;
}

function memberRow(member: MemberStatus, leaderId: number | null): readonly Cell[] {
  const { id, address, server } = member;
  const role = roleCell(member, leaderId);
  if (server === null) return [id, address, role, null, null, null, null, null, null];
  const { term, commitIndex, lastApplied, snapshotIndex, keys, pid } = server;
  return [id, address, role, term, commitIndex, lastApplied, snapshotIndex || null, keys, pid];
}

function roleCell({ id, voter, server }: MemberStatus, leaderId: number | null): Cell {
  const suffix = voter ? "" : ", non-voter";
  if (server === null) return { text: `unreachable${suffix}`, colour: "red" };
  const text = `${server.role}${suffix}${id === leaderId ? " *" : ""}`;
  if (server.diskFull || server.diskShort) return { text: `${text}, disk full`, colour: "red" };
  if (server.stall) return { text: `${text}, ${server.stall} hangs`, colour: "red" };
  if (server.abstains) return { text: `${text}, catching up`, colour: "yellow" };
  return id === leaderId ? { text, colour: "green" } : text;
}
