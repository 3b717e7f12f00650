import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { clusterProblems, type Problem } from "../../health/problems.ts";
import { Header } from "../shared/header.tsx";
import { AccountMenu } from "./account.tsx";
import { Alert, OutageReasonContext } from "./alert.tsx";
import { fetchRights, fetchStatus } from "./api.ts";
import { periodFromUrlHash } from "./charts/period.ts";
import { ClusterView } from "./cluster-view.tsx";
import { usePolling, useRerenderOnEvent } from "./hooks.ts";
import { KeysView } from "./keys/keys-view.tsx";
import { hasUnsavedEdits } from "./keys/unsaved-edits.ts";
import { LoadView } from "./load/load-view.tsx";
import { UnreachableMembersContext } from "./missing-members.tsx";
import { NoCluster } from "./no-cluster.tsx";
import { ProblemList } from "./problem-list.tsx";
import { createLabelerShowingNames } from "../../health/naming.ts";
import { NO_CONNECTION_FLAGS } from "../../health/command-text.ts";

const VIEWS = ["Keys", "Load"] as const;

const STATUS_POLL_MS = 2000;
const PERMISSIONS_POLL_INTERVAL_MS = 15_000;
const STATUS_TIMEOUT_MS = 10_000;

/** After the user has changed the cluster, the page polls fast enough to show an election. */
const FAST_STATUS_POLL_MS = 150;
const FAST_POLL_DURATION_MS = 3000;

function Dashboard() {
  useRerenderOnEvent(window, "hashchange");
  const view = VIEWS.find((name) => location.hash.startsWith(`#${name.toLowerCase()}`)) ?? "Cluster";
  const [recentChanges, setRecentChanges] = useState(0);
  const { value: status, error } = usePolling(
    () => fetchStatus(STATUS_TIMEOUT_MS),
    recentChanges > 0 ? FAST_STATUS_POLL_MS : STATUS_POLL_MS,
  );
  const {
    value: rights,
    error: rightsError,
    refresh: refreshRights,
  } = usePolling(fetchRights, PERMISSIONS_POLL_INTERVAL_MS);
  useEffect(() => {
    document.title = `${view} · RaftKV`;
  }, [view]);

  const onChange = (): void => {
    setRecentChanges((count) => count + 1);
    setTimeout(() => setRecentChanges((count) => count - 1), FAST_POLL_DURATION_MS);
  };

  const problems =
    status?.clusterId && error === null
      ? clusterProblems(
          status.members,
          null,
          undefined,
          NO_CONNECTION_FLAGS,
          createLabelerShowingNames(status.members),
        )
      : [];
  const leaderless = problems.find(({ kind }) => kind === "noMajority" || kind === "noLeader");
  // Each failed action repeats this text, so it leaves the advice to the banner.
  const outage = leaderless?.kind === "noMajority" ? "There is no majority." : leaderless?.text;
  const unreachableIds = (status?.members ?? []).filter(({ server }) => server === null).map(({ id }) => id);
  const concernsView = ({ severity, kind }: Problem): boolean =>
    severity === "error" || (view === "Load" && kind === "unreachable");

  const content = () => {
    if (status === null || rights === null) return error === null && <p class="muted">Connecting…</p>;
    const control = { mayManage: rights.mayManage && error === null, onClusterChanged: onChange };
    if (status.clusterId === "") return <NoCluster status={status} {...control} />;
    // Changing the `key` prop resets the views when the user or cluster changes, so that no view keeps another user's
    // data.
    const key = `${status.clusterId} ${rights.user}`;
    if (view === "Keys") return <KeysView key={key} rights={rights} />;
    const shared = { status, rights, chartPeriod: periodFromUrlHash(location.hash) };
    if (view === "Load") return <LoadView key={key} {...shared} />;
    return (
      <ClusterView key={key} problems={problems} isStatusStale={error !== null} {...shared} {...control} />
    );
  };

  return (
    <OutageReasonContext.Provider value={error ?? outage ?? null}>
      <Header currentPage={view}>
        {rights !== null && <AccountMenu rights={rights} onLoginChanged={refreshRights} />}
      </Header>
      <main class={error === null ? "" : "stale"}>
        <Alert error={error ?? (rights === null ? rightsError : null)} />
        {view !== "Cluster" && <ProblemList problems={problems.filter(concernsView)} />}
        <UnreachableMembersContext.Provider value={unreachableIds}>
          {content()}
        </UnreachableMembersContext.Provider>
      </main>
    </OutageReasonContext.Provider>
  );
}

window.addEventListener("beforeunload", (event) => {
  if (hasUnsavedEdits()) event.preventDefault();
});

render(<Dashboard />, document.body);
