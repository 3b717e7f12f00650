/**
 * The standby's notes: the progress that an agent stores in the standby with every write, so that any other agent can
 * continue from there.
 *
 * This file converts between their two forms. In memory, `Notes` groups the fields by subject. The stored form is the
 * flat message `StandbyNotes` of raft.proto, which every release reads and writes.
 */
import type { Revision } from "../engine/kv/key-version.ts";
import { codecOfNativeMessage } from "../net/wire/definition.ts";
import type { SourceCost, SourcePosition, StandbyNotes, StandbyState } from "../net/wire/wire.ts";
import { isTakingOver, phaseOf, type Phase } from "./phase.ts";

/** Identifies the cluster that the standby follows. */
interface SourceNotes {
  /** The addresses that the operator gave as SOURCE. */
  readonly addresses: StandbyNotes["source"];
  readonly clusterId: string;
  /** The addresses that the source's members advertise to clients. */
  readonly advertisedAddresses: StandbyNotes["advertised"];
  /**
   * The source's members, which must all be stopped before a takeover completes. The list is not part of `Phase`,
   * because it must survive phase changes so that an interrupted takeover can be resumed.
   */
  readonly members: StandbyNotes["members"];
}

interface ProgressNotes {
  /** The highest revision that an agent has seen at the source. */
  readonly sourceRevision: Revision;
  /** The time up to which the copy is known to be complete: the standby has every revision that the source wrote before it. */
  readonly upToDateAsOfMs: number;
  /** The source's term, applied index, revision and database size at `upToDateAsOfMs`. */
  readonly sourcePosition: SourcePosition | null;
  /** The replication lag, as last measured: the time of that measurement minus `upToDateAsOfMs`. */
  readonly lagMs: number;
  /**
   * The source's applied index minus its revision. This difference never decreases, unless the source was restored from
   * a backup.
   */
  readonly indexMinusRevision: number;
  /** The mean size of the source's recent revisions, used to estimate how many bytes the standby is behind. */
  readonly meanRevisionBytes: number;
}

interface NotesOnLastSnapshotLoad {
  /** Why the last snapshot was loaded, or is being loaded. */
  readonly reason: string;
  /** The highest source revision that an agent had seen before a snapshot replaced the standby's data. */
  readonly revisionBeforeLoad: Revision;
}

interface NotesOnKeyspaceComparison {
  /** When a comparison last found both clusters equal, or 0 if none has since the standby last loaded a snapshot. */
  readonly lastFoundEqualAtMs: number;
  readonly lastFoundEqualAtRevision: Revision;
  /** The revision at which the clusters were found to differ, or 0 if no difference is known. */
  readonly mismatchRevision: Revision;
  /** The address of the source member whose keys differed from the standby's. */
  readonly mismatchingSourceAddress: string;
  /** The time after which the next comparison is reported as overdue. */
  readonly nextComparisonDeadlineMs: number;
}

interface NotesOnCopiedUsers {
  /**
   * The source's auth status when its users were last copied. For example, "true 7" means that authentication was
   * enabled, and the auth revision was 7.
   */
  readonly authStatusText: string;
  /**
   * A hash of the copied users and roles. `authStatusText` alone does not identify them, because a restored source can
   * reach the same auth revision with different users.
   */
  readonly usersAndRolesDigest: string;
  /**
   * Whether the source may have changed its users since they were last copied. While true, only root may read keys from
   * the standby.
   */
  readonly isCopyPending: boolean;
  /**
   * Whether the source's users changed while it was fenced. etcd before 3.6 checks no permissions in that state, so the
   * change is not trusted, and no users are copied until --reload.
   */
  readonly isCopyingDisabled: boolean;
  /** As it was when the agent registered. Only the standby's members set it, so read `hasOwnLogin` of the latest state. */
  readonly hasOwnLogin: boolean;
}

interface AgentNotes {
  /** Whether the agent has given up its exclusive right to write, so that another agent may take it at once. */
  readonly hasReleasedWriteAccess: boolean;
  /** Why the agent does not follow the source. Empty while it follows. */
  readonly notFollowingReason: string;
  /**
   * The error that ended the last connection to the source. After a failed attempt, the rate limiter may delay the next
   * snapshot download. The agent's message about that delay quotes this error, so that the operator sees the original
   * cause.
   */
  readonly lastConnectionError: string;
  /** When the notes were stored. */
  readonly reportedAtMs: number;
  /** The state of the rate limiter for calls to the source, at `reportedAtMs`. Null if the notes lack it. */
  readonly rateLimiterState: SourceCost | null;
}

export interface Notes {
  readonly phase: Phase;
  readonly source: SourceNotes;
  readonly progress: ProgressNotes;
  readonly snapshotLoad: NotesOnLastSnapshotLoad;
  readonly comparison: NotesOnKeyspaceComparison;
  readonly users: NotesOnCopiedUsers;
  readonly agent: AgentNotes;
}

/** New values for some fields of the notes. The phase is excluded, because only `nextPhase` may change it. */
export type NotesUpdate = { readonly [Subject in Exclude<keyof Notes, "phase">]?: Partial<Notes[Subject]> };

export function updatedNotes(notes: Notes, update: NotesUpdate): Notes {
  return {
    phase: notes.phase,
    source: { ...notes.source, ...update.source },
    progress: { ...notes.progress, ...update.progress },
    snapshotLoad: { ...notes.snapshotLoad, ...update.snapshotLoad },
    comparison: { ...notes.comparison, ...update.comparison },
    users: { ...notes.users, ...update.users },
    agent: { ...notes.agent, ...update.agent },
  };
}

/** Returns the notes in their stored form, with default values if no agent has stored any. */
export function storedNotesOrDefaults(state: StandbyState | null): StandbyNotes {
  return state?.notes ?? codecOfNativeMessage("raft.StandbyNotes").decode(Buffer.alloc(0));
}

/**
 * Converts the stored notes to their form in memory. Accepts any combination of fields, because a different release may
 * have written the notes.
 */
export function readStandbyNotes(state: StandbyState | null): Notes {
  const stored = storedNotesOrDefaults(state);
  return {
    phase: state === null ? { name: "loading" } : phaseOf(state),
    source: {
      addresses: stored.source,
      clusterId: stored.sourceClusterId,
      advertisedAddresses: stored.advertised,
      members: stored.members,
    },
    progress: {
      sourceRevision: stored.sourceRevision,
      upToDateAsOfMs: stored.currentMs,
      sourcePosition: stored.position,
      lagMs: stored.lagMs,
      indexMinusRevision: stored.surplusEntries,
      meanRevisionBytes: stored.revisionBytes,
    },
    snapshotLoad: { reason: stored.loadReason, revisionBeforeLoad: stored.formerRevision },
    comparison: {
      lastFoundEqualAtMs: stored.equalMs,
      lastFoundEqualAtRevision: stored.equalRevision,
      mismatchRevision: stored.differentRevision,
      mismatchingSourceAddress: stored.differentMember,
      nextComparisonDeadlineMs: stored.compareByMs,
    },
    users: {
      authStatusText: stored.usersMark,
      usersAndRolesDigest: stored.usersDigest,
      isCopyPending: stored.awaitsUsers,
      isCopyingDisabled: stored.hasFrozenUsers,
      hasOwnLogin: stored.hasOwnLogin,
    },
    agent: {
      hasReleasedWriteAccess: stored.isIdle,
      notFollowingReason: stored.fault,
      lastConnectionError: stored.sessionFault,
      reportedAtMs: stored.reportedMs,
      rateLimiterState: stored.cost,
    },
  };
}

export function toStoredNotes(notes: Notes): StandbyNotes {
  const { phase, source, progress, snapshotLoad, comparison, users, agent } = notes;
  return {
    isLoading: phase.name === "loading",
    hasParted: phase.name === "held",
    wasUnrelated: phase.name === "held",
    heldBecause: phase.name === "held" ? phase.reason : "",
    isTakingOver: isTakingOver(phase),
    sealedMs: phase.name === "sealed" ? phase.atMs : 0,
    isSourceLost: phase.name === "open" && phase.isSourceLost,
    source: source.addresses,
    sourceClusterId: source.clusterId,
    advertised: source.advertisedAddresses,
    members: source.members,
    sourceRevision: progress.sourceRevision,
    currentMs: progress.upToDateAsOfMs,
    position: progress.sourcePosition,
    lagMs: progress.lagMs,
    surplusEntries: progress.indexMinusRevision,
    revisionBytes: progress.meanRevisionBytes,
    loadReason: snapshotLoad.reason,
    formerRevision: snapshotLoad.revisionBeforeLoad,
    equalMs: comparison.lastFoundEqualAtMs,
    equalRevision: comparison.lastFoundEqualAtRevision,
    differentRevision: comparison.mismatchRevision,
    differentMember: comparison.mismatchingSourceAddress,
    compareByMs: comparison.nextComparisonDeadlineMs,
    usersMark: users.authStatusText,
    usersDigest: users.usersAndRolesDigest,
    awaitsUsers: users.isCopyPending,
    hasFrozenUsers: users.isCopyingDisabled,
    hasOwnLogin: users.hasOwnLogin,
    isIdle: agent.hasReleasedWriteAccess,
    fault: agent.notFollowingReason,
    sessionFault: agent.lastConnectionError,
    reportedMs: agent.reportedAtMs,
    cost: agent.rateLimiterState,
  };
}
