import { formatSize } from "../../base/config/amounts.ts";
import { canVote, countVotersAboveQuorum } from "../../health/advice.ts";
import { leaderOf } from "../../net/wire/leader-of.ts";
import type { ClusterStatus, MemberStatus, ServerStatus } from "../../net/wire/wire.ts";
import { Alert } from "./alert.tsx";
import { callClusterManagementRpc } from "./api.ts";
import type { RequestedStop } from "./events/journal.ts";
import { useFocusAfterRemoval } from "./focus.ts";
import type { StatusColour } from "./health.ts";
import { useAction } from "./hooks.ts";
import { memberName } from "../../health/naming.ts";
import { formatCount, formatDuration } from "../../base/format.ts";

export interface ClusterProps {
  readonly status: ClusterStatus;
  readonly mayManage: boolean;
  /** Called when the user has changed the cluster. */
  readonly onClusterChanged: () => void;
}

interface ServerProps extends ClusterProps {
  readonly member: MemberStatus;
  readonly requestedStop: RequestedStop | null;
}

interface ServerCardProps extends ServerProps {
  /** The details of all cards open together, so that the members can be compared. */
  readonly showsDetails: boolean;
  readonly onDetailsToggled: (isOpen: boolean) => void;
}

type FigureFormatters = Readonly<Record<string, (server: ServerStatus) => string | null>>;

const MAIN_FIGURES: FigureFormatters = {
  Memory: ({ usage }) => usage && formatSize(usage.memoryBytes),
  "Disk used": ({ usage }) => usage && formatSize(usage.diskBytes),
  Uptime: ({ uptimeMs }) =>
    uptimeMs === undefined ? null : formatDuration(1000 * Math.ceil(uptimeMs / 1000)),
};

const DETAILED_FIGURES: FigureFormatters = {
  Term: ({ term }) => formatCount(term),
  Keys: ({ keys }) => formatCount(keys),
  Snapshot: ({ snapshotIndex }) => (snapshotIndex === 0 ? "none" : formatCount(snapshotIndex)),
  "Last entry": ({ lastLogIndex }) => formatCount(lastLogIndex),
  Committed: ({ commitIndex }) => formatCount(commitIndex),
  Applied: ({ lastApplied }) => formatCount(lastApplied),
  "Disk free": ({ usage }) => usage && formatSize(usage.freeDiskBytes),
  "Round trips": ({ roundTrips = [] }) =>
    roundTrips.map(({ id, timeUs }) => `${formatDuration(timeUs / 1000)} to ${id}`).join(", ") || null,
  Release: ({ version }) => version,
};

export function ServerCard(props: ServerCardProps) {
  const { status, member, mayManage, requestedStop, showsDetails, onDetailsToggled } = props;
  const { id, address, voter, server, name, etcdId } = member;
  const title = memberName(status.members, id);
  const isLeader = leaderOf(status) === id;
  const [tone, role] = roleBadge(server, isLeader, requestedStop);
  const committed = Math.max(...status.members.map((each) => each.server?.commitIndex ?? 0));
  const behind = committed - (server?.lastApplied ?? 0);
  const figures = (formatters: FigureFormatters) => (
    <dl>
      {Object.entries(formatters).map(([label, valueOf]) => (
        <div key={label}>
          <dt class="muted small">{label}</dt>
          <dd>{(server && valueOf(server)) ?? "–"}</dd>
        </div>
      ))}
    </dl>
  );
  // "Make leader" disappears when it succeeds. The focus avoids the other buttons, where a second Enter would stop the member.
  const card = useFocusAfterRemoval<HTMLElement>((section) => section.querySelector("h2"));
  return (
    <section ref={card} class="card stack server" data-role={role} aria-label={title}>
      <div>
        <div class="row">
          <h2 class="grow" tabIndex={-1}>
            {title}
          </h2>
          {!voter && <span class="badge muted">Non-voter</span>}
          {server?.abstains && <span class="badge warning">Catching up</span>}
          {server?.diskFull && <span class="badge bad">Disk full</span>}
          <span class={`badge ${tone}`}>{role}</span>
        </div>
        <p class="row muted small">
          <span class="grow">
            <span title="The id in raftkv's commands and logs">id {id}</span>
            {etcdId && !name && ", not started"} · {address}
          </span>
          {server?.leaderId !== undefined && (behind > 0 ? `${formatCount(behind)} behind` : "up to date")}
        </p>
        <progress aria-label="Applied entries" value={committed - behind} max={Math.max(1, committed)} />
      </div>
      {figures(MAIN_FIGURES)}
      <details open={showsDetails} onToggle={(event) => onDetailsToggled(event.currentTarget.open)}>
        <summary class="muted small">Details</summary>
        {figures(DETAILED_FIGURES)}
        {etcdId && (
          <p class="muted small" title="The id that etcdctl shows">
            etcd id {etcdId}
          </p>
        )}
      </details>
      {mayManage && <MemberControls {...props} />}
    </section>
  );
}

function roleBadge(
  server: ServerStatus | null,
  isLeader: boolean,
  stop: RequestedStop | null,
): readonly [StatusColour, string] {
  if (server === null)
    return stop === null ? ["bad", "Unreachable"] : ["warning", stop.isKill ? "Killed" : "Stopped"];
  if (server.role === "leader") return isLeader ? ["accent", "Leader"] : ["warning", "Deposed"];
  return server.role === "follower" ? ["muted", "Follower"] : ["warning", "Candidate"];
}

function MemberControls({ status, member, onClusterChanged }: ServerProps) {
  const { id, supervised, reachable } = member;
  const { isRunning, error, run } = useAction();
  const leaderId = leaderOf(status);

  const start = (): Promise<void> => callClusterManagementRpc("StartServer", { arg: id });
  const stop = async (kill: boolean): Promise<void> => {
    const isNeeded = canVote(member) && countVotersAboveQuorum(status.members) === 0;
    if (
      isNeeded &&
      !confirm(
        `Without ${memberName(status.members, id)}, the cluster has no majority and stops serving. Continue?`,
      )
    )
      return;
    await callClusterManagementRpc("StopServer", { id, kill });
  };

  const button = (label: string, title: string, work: () => Promise<void>, style = "") => (
    <button
      class={style}
      title={title}
      aria-disabled={isRunning}
      onClick={() => run(() => work().finally(onClusterChanged))}
    >
      {label}
    </button>
  );

  return (
    <>
      <div class="row">
        {supervised &&
          (reachable
            ? button("Stop", "Shut down cleanly. A leader first transfers leadership.", () => stop(false))
            : button("Start", "Start the member with the data on its disk.", start, "primary"))}
        {supervised &&
          button(
            "Kill",
            "End the process at once, even if it hangs.",
            () => stop(true),
            reachable ? "bad" : "muted",
          )}
        {canVote(member) &&
          leaderId !== null &&
          leaderId !== id &&
          button("Make leader", "Transfer leadership to this member.", () =>
            callClusterManagementRpc("TransferLeadership", { to: id }),
          )}
      </div>
      <Alert error={error} />
    </>
  );
}
