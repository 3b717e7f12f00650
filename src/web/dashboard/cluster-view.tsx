import { useState } from "preact/hooks";
import { mostUpToDateStatus } from "../../health/advice.ts";
import { informationalClusterNotices, type Problem } from "../../health/problems.ts";
import type { ViewerRights } from "./api.ts";
import { Charts } from "./charts/charts.tsx";
import { periodToUrlQuery, type ChartPeriod } from "./charts/period.ts";
import { EventsCard } from "./events/event-list.tsx";
import { requestedStopOf, useJournal } from "./events/journal.ts";
import { formatHourAndMinute, formatEventTime } from "./format.ts";
import { clusterHealthBadge } from "./health.ts";
import { ProblemList } from "./problem-list.tsx";
import { ServerCard, type ClusterProps } from "./server-card.tsx";
import { mergeArchiveStatuses, archiveSummaryLine } from "../../health/archives.ts";
import { memberName, createLabelerShowingNames } from "../../health/naming.ts";
import { NO_CONNECTION_FLAGS, shellEscape } from "../../health/command-text.ts";
import { pluralize } from "../../base/format.ts";

interface ClusterViewProps extends ClusterProps {
  /** Whether the last status poll has failed, so that the view shows old data. */
  readonly isStatusStale: boolean;
  readonly problems: readonly Problem[];
  readonly rights: ViewerRights;
  readonly chartPeriod: ChartPeriod;
}

export function ClusterView({ isStatusStale, problems, rights, chartPeriod, ...cluster }: ClusterViewProps) {
  const { members, clusterId, version, memberId } = cluster.status;
  const [showsDetails, setShowsDetails] = useState(false);
  const { keys, vitals } = mostUpToDateStatus(members) ?? {};
  const takesWrites = !isStatusStale && problems.every(({ severity }) => severity !== "error");
  const isNew = keys === 0 && (vitals?.revision ?? 1) <= 1;
  const journal = useJournal(cluster.status, rights);
  const events = journal.value?.events ?? [];
  const explained = (problem: Problem): Problem => {
    const { kind, serverId } = problem;
    if (kind !== "unreachable" || serverId === null) return problem;
    if (members.some(({ id, waitsFor, otherServer }) => id === serverId && (waitsFor ?? otherServer)))
      return problem;
    const stop = requestedStopOf(events, serverId);
    if (stop === null) return problem;
    return {
      ...problem,
      text: `${memberName(members, serverId)} was ${stop.isKill ? "killed" : "stopped cleanly"} at ${formatEventTime(stop.timeMs)}. Start it.`,
    };
  };
  const notes = isStatusStale
    ? []
    : informationalClusterNotices(members, NO_CONNECTION_FLAGS, createLabelerShowingNames(members));
  const archives = isStatusStale ? [] : mergeArchiveStatuses(members);
  const [tone, label, detail] = isStatusStale
    ? ["muted", "Unknown", "This is the last known state."]
    : clusterHealthBadge(members, problems);
  return (
    <>
      <div class="row title">
        <h1>Cluster</h1>
        <p class="health" role="status">
          <span class={`badge ${tone}`}>{label}</span> <span class="muted">{detail}</span>
        </p>
        <p class="muted">
          {keys !== undefined && `${pluralize(keys, "key")} · `}RaftKV {version}
        </p>
      </div>
      <div class="servers">
        {members.map((member) => (
          <ServerCard
            key={member.id}
            member={member}
            requestedStop={requestedStopOf(events, member.id)}
            showsDetails={showsDetails}
            onDetailsToggled={setShowsDetails}
            {...cluster}
          />
        ))}
      </div>
      {/* The problem list is below the cards, so that a new problem does not shift the cards' buttons. On narrow screens, CSS moves the list to the top. */}
      <ProblemList problems={problems.map(explained)} />
      {isNew && takesWrites && <FirstSteps needsLogin={rights.authEnabled} />}
      {archives.map((archive) => (
        <p key={archive.name}>
          <strong>Backup:</strong> {archiveSummaryLine(archive)}
        </p>
      ))}
      {notes.map((note) => (
        <p key={note}>
          <strong>Note:</strong> {note}
        </p>
      ))}
      {memberId !== undefined && (
        <p class="muted small">
          {memberName(members, memberId)} serves this page. It cannot start or stop members.
        </p>
      )}
      <div class="stack past">
        <EventsCard {...journal} />
        <Charts fallbackMemberNames={members} chartPeriod={chartPeriod} events={events}>
          {chartPeriod.selectedMinuteStartMs === null ? (
            <span class="grow muted small">Select a time in a chart to see who caused the load.</span>
          ) : (
            <a href={`#load${periodToUrlQuery(chartPeriod)}`}>
              The load at {formatHourAndMinute(chartPeriod.selectedMinuteStartMs)}
            </a>
          )}
        </Charts>
      </div>
      <p class="muted small">
        Cluster {clusterId} · <a href="./metrics">metrics</a>
      </p>
    </>
  );
}

function FirstSteps({ needsLogin }: { readonly needsLogin: boolean }) {
  const isTls = location.protocol === "https:";
  // A path prefix shows that the page comes through a proxy, whose address commands cannot use.
  const address =
    location.pathname === "/" ? `${location.hostname}:${location.port || (isTls ? 443 : 80)}` : "HOST:PORT";
  return (
    <section class="card stack first-steps" aria-label="First steps">
      <h2>Store the first key</h2>
      <p>
        Create it in the <a href="#keys">key browser</a>, or in a terminal:
      </p>
      <code class="notice">
        raftkv put greeting hello --address {shellEscape(address)}
        {isTls && " --tls DIRECTORY"}
        {needsLogin && " --user NAME"}
      </code>
    </section>
  );
}
