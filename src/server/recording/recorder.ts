/** Records a member's events in its journal: starts, stops, administrative log entries, elections, and disk or clock problems. */
import { crc32 } from "node:zlib";
import { authorFields } from "../../api/journal/audit.ts";
import type { NewEvent } from "../../api/journal/journal.ts";
import { type Timer, pause, msUntilNextPoll } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { Entry, MemberId, Term } from "../../engine/raft/entry.ts";
import { EVENTS_FILE, serverPaths } from "../../engine/storage/server-files.ts";
import type { RecoveredStorage } from "../../engine/storage/storage.ts";
import { callMemberOnce, probeAll } from "../../net/probe.ts";
import { journalEventForCommand, membershipChangeEvent } from "./changes.ts";
import { HealthChangeRecorder, JOURNAL_RECORDER_POLL_MS } from "./conditions.ts";
import { LeadershipRecorder } from "./leadership.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { MemberFiles } from "../files.ts";
import type { Members } from "../../api/members.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import type { MemberComponents } from "../options.ts";
import { otherMembersOf } from "../peer-watch.ts";
import { askAll } from "../../base/ask-all.ts";
import { describeError } from "../../base/errors.ts";
import { standbyState } from "../../api/native/standby-service.ts";
import { eventsForStandbyStateChange } from "./standby.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { JournalEvent } from "../../../proto/raft.ts";

/** At shutdown, a member waits at most this long for its last journal events to reach the other members. */
const SHUTDOWN_BROADCAST_TIMEOUT_MS = 200;
const PROBE_TIMEOUT_MS = 1000;
const NO_RESTORE_FLAG = "none";
const BROADCAST_TIMEOUT_MS = 2000;
/** The limit on events being sent to peers at once. Further events stay in this member's journal only. */
const MAX_EVENT_BROADCASTS_IN_FLIGHT = 16;
const START_STOP_EVENT_KINDS: ReadonlySet<string> = new Set(["started", "stopped", "killed", "failed"]);

export class JournalRecorder {
  readonly #memberComponents: MemberComponents;
  readonly #files: MemberFiles;
  readonly #node: Node;
  readonly #eventBroadcastsInFlight = new Set<Promise<unknown>>();
  /** The recorders that poll the node for changes of leadership and health; null until the member serves. */
  #leadershipAndHealthRecorders: {
    readonly leadership: LeadershipRecorder;
    readonly conditions: HealthChangeRecorder;
  } | null = null;
  #pollTimer: Timer | null = null;
  #hasRecordedStop = false;

  /** Create the recorder before the log is replayed, so that it can add the events that a crash left unrecorded. */
  constructor(server: MemberComponents, files: MemberFiles, node: Node, members: Members) {
    [this.#memberComponents, this.#files, this.#node] = [server, files, node];
    server.journal.sendEventToPeers = (event) => this.#broadcastEvent(event);
    node.addObserver({
      onAdminCommandApplied: (entry, command) =>
        this.#recordCommandEvent(entry, command, journalEventForCommand(command, members)),
      onMembershipChanged: (entry, before, after) => this.#recordMembershipChange(entry, before, after),
    });
  }

  start(machine: StateReader): void {
    this.#memberComponents.incidents.isRevisionJumpPostponed = () => this.#node.isRevisionJumpPostponed;
    const { options, journal, audit, system } = this.#memberComponents;
    const { clock, nowEpochMs } = system;
    const { unmeteredFs, recovered } = this.#files;
    const atMs = clock.nowMs() - 2;
    const isFirst = recovered.hardState.currentTerm === 0;
    const beginning = eventIfClusterRestoredOrReplaced(recovered);
    if (
      beginning !== null &&
      !journal.events.some(({ kind, member }) => kind === "restored" && member === options.id)
    )
      journal.storeLocally(beginning);
    const restoreFlag = options.restoreFlag === null ? NO_RESTORE_FLAG : String(crc32(options.restoreFlag));
    journal.record({
      kind: "started",
      restoreFlag,
      cause: isFirst ? "first" : "",
      text: `started, with version ${options.releaseVersion}`,
    });
    journal.open(
      unmeteredFs,
      `${serverPaths(options.stateDirectory, options.id).directory}/${EVENTS_FILE}`,
      (earlier) => {
        const last = earlier.findLast(
          ({ member, kind }) => member === options.id && START_STOP_EVENT_KINDS.has(kind),
        );
        if (last?.kind === "started" && recovered.committed?.coversServed !== true)
          journal.record({ kind: "crashed", atMs, text: "had crashed, at some time before this start" });
        const { incidents } = this.#memberComponents;
        // A flag that has stayed since the restore is no mistake. Release 0.8 did not record the flag.
        const flagBefore = earlier.findLast(
          ({ member, kind }) => member === options.id && kind === "started",
        )?.restoreFlag;
        incidents.hasUnusedRestoreFlag =
          options.intent.kind === "manual" &&
          !isFirst &&
          ![NO_RESTORE_FLAG, flagBefore ?? restoreFlag].includes(restoreFlag);
        incidents.loadFromJournal(options.id);
      },
    );
    const outageThresholdMs = Math.max(
      1000,
      options.config.raft.electionTimeoutMaxMs + JOURNAL_RECORDER_POLL_MS,
    );
    const parts = {
      node: this.#node,
      journal,
      audit,
      clock,
      nowEpochMs,
      outageThresholdMs,
      findUnreachableVoters: () => this.#findUnreachableVoters(),
    };
    const [leadership, conditions] = [new LeadershipRecorder(parts), new HealthChangeRecorder(parts)];
    this.#leadershipAndHealthRecorders = { leadership, conditions };
    let standby = standbyState(machine, 0);
    const poll = (): void => {
      const before = standby;
      if (before?.isOpen !== true) standby = standbyState(machine, 0);
      if (before !== standby && this.#termIfLeader() !== null)
        for (const event of eventsForStandbyStateChange(before, standby)) journal.record(event);
      conditions.poll();
      leadership.pollForOutages();
      this.#pollTimer = clock.setTimer(msUntilNextPoll(clock, JOURNAL_RECORDER_POLL_MS), poll);
    };
    poll();
  }

  onNodeEvent(event: NodeEvent): void {
    this.#leadershipAndHealthRecorders?.conditions.onNodeEvent(event);
    this.#leadershipAndHealthRecorders?.leadership.onNodeEvent(event);
  }

  /** Records why the member is stopping. Pass null for a clean stop. Later calls are ignored. */
  recordStop(failure: unknown): void {
    if (this.#hasRecordedStop || this.#leadershipAndHealthRecorders === null) return;
    this.#hasRecordedStop = true;
    this.#pollTimer?.cancel();
    this.#leadershipAndHealthRecorders.leadership.isMemberShuttingDown = true;
    this.#leadershipAndHealthRecorders.conditions.poll(true);
    this.#memberComponents.journal.record(
      failure === null
        ? { kind: "stopped", text: "was stopped cleanly" }
        : { kind: "failed", text: `ended with an error: ${describeError(failure)}` },
    );
  }

  /** Writes the remaining journal events to disk, and waits briefly until they have been sent to the other members. */
  async close(): Promise<void> {
    const { journal, system } = this.#memberComponents;
    await Promise.all([
      journal.close(),
      Promise.race([
        Promise.all(this.#eventBroadcastsInFlight),
        pause(system.clock, SHUTDOWN_BROADCAST_TIMEOUT_MS),
      ]),
    ]);
  }

  /** Records the event for an applied command. It is not broadcast, because every member applies the same entry. */
  #recordCommandEvent(entry: Entry, { timeMs, author }: Command, event: NewEvent | null): void {
    const { journal } = this.#memberComponents;
    // If the entry has no timestamp, its event gets the current time, although the entry may be years old. So record
    // such an event only if this member is the leader of the entry's term, and has therefore just proposed the entry.
    if (event === null || (!timeMs && entry.term !== this.#termIfLeader())) return;
    const id = this.#eventIdForEntry(entry, timeMs);
    const kept = journal.storeLocally({
      ...event,
      id,
      ...(timeMs ? { timeMs } : {}),
      ...authorFields(author),
    });
    if (this.#leadershipAndHealthRecorders !== null) journal.writeEventToLogger(kept);
  }

  /**
   * Records a membership change, but only if this member is the leader or received the request. Other members know
   * neither the time nor the author of the change, because configuration entries do not carry them.
   */
  #recordMembershipChange(entry: Entry, before: Configuration, after: Configuration): void {
    const [kind, event] = membershipChangeEvent(before, after) ?? [];
    if (kind === undefined || event === undefined) return;
    const { journal, audit, options } = this.#memberComponents;
    // Do not record a "rejoined" event for a new --auto-join learner. It gets its first files through the rejoin
    // protocol, but has lost no data.
    const isNew = before.some(({ id, voter, incarnation }) => id === event.member && !voter && !incarnation);
    if (kind === "reincarnate" && options.intent.kind === "automatic" && isNew) return;
    const author = audit.authorOf({ kind, id: event.member, term: entry.term });
    if (author !== null || this.#termIfLeader() !== null)
      journal.record({ ...event, id: this.#eventIdForEntry(entry), ...author });
  }

  async #findUnreachableVoters(): Promise<readonly MemberId[]> {
    const others = otherMembersOf(this.#node).filter(({ voter }) => voter);
    const statuses = await probeAll(
      this.#memberComponents,
      others,
      this.#files.identity.clusterId,
      PROBE_TIMEOUT_MS,
    );
    return others.filter((_, at) => statuses[at] === null).map((member) => member.id);
  }

  #termIfLeader(): Term | null {
    const { role, currentTerm } = this.#node.status();
    return role === "leader" ? currentTerm : null;
  }

  #eventIdForEntry({ term, index }: Entry, timeMs: number = 0): string {
    return `${timeMs || this.#files.identity.clusterId.slice(0, 8)}-${term}-${index}`;
  }

  #broadcastEvent(event: JournalEvent): void {
    if (this.#eventBroadcastsInFlight.size >= MAX_EVENT_BROADCASTS_IN_FLIGHT) return;
    const { addresses, authenticator } = this.#memberComponents;
    const request = { clusterId: this.#files.identity.clusterId, events: [event] };
    const share: Promise<unknown> = askAll(otherMembersOf(this.#node), (member) =>
      callMemberOnce(
        authenticator.privilegedDialer,
        addresses.addressToDial(member),
        "ShareEvents",
        request,
        BROADCAST_TIMEOUT_MS,
      ),
    ).then(() => this.#eventBroadcastsInFlight.delete(share));
    this.#eventBroadcastsInFlight.add(share);
  }
}

/**
 * Returns the journal event for the first start of a restored cluster, or of a cluster that replaces a lost one.
 * Returns null for any other start. The restore or replacement may have run in an earlier process, so it is inferred
 * from the files.
 */
function eventIfClusterRestoredOrReplaced({
  identity,
  hardState,
  snapshot,
  log,
  committed,
}: RecoveredStorage): NewEvent | null {
  const hasVoted = hardState.votedFor !== null || hardState.currentTerm > (snapshot?.info.position.term ?? 0);
  const hasJoined = identity.members.length === 0 || identity.incarnation !== undefined;
  if (hasVoted || hasJoined || log.entries.length > 0 || committed !== undefined) return null;
  const former = identity.formerClusters?.at(-1);
  if (former !== undefined)
    return { kind: "replacedCluster", text: `began a new cluster in place of cluster ${former}` };
  // The initial snapshot comes from either a restore or a conversion from etcd. A conversion keeps the members' names
  // and URLs in `clusterInfo.members`, and a restore does not.
  const isRestored = snapshot !== null && snapshot.state.clusterInfo.members.size === 0;
  return isRestored ? { kind: "restored", text: "began with a restored backup" } : null;
}
