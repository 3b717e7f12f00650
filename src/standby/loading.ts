/**
 * Brings a standby up to date from a snapshot of its source. If the source seems to have lost writes, the standby keeps
 * its data instead, because it may have their only copy.
 */
import { RaftKvError } from "../base/errors.ts";
import { typedRpc } from "../client/commands/typed-rpc.ts";
import { countKeysAtRevision, fetchLatestRevision, standbyPreconditionError } from "./rpc/calls.ts";
import { StandbyWriter, type StandbySyncContext } from "./claim.ts";
import { checkSnapshotDescendsFromStandby } from "./ancestry-check.ts";
import { advertisedAddresses } from "./members.ts";
import type { NotesUpdate } from "./notes.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";
import { phaseOf } from "./phase.ts";
import { hasSameLeader, readSourcePosition } from "./rpc/position.ts";
import type { StandbySyncSession } from "./session.ts";
import { SourceSnapshot } from "./snapshot.ts";
import { connectSource } from "./source.ts";
import { StandbyClient } from "./standby-client.ts";
import { sourceMightBeFencedAndSkippingAuth, copyUsersFromSnapshot, fetchAuthStatusText } from "./users.ts";

const KEEP_COPY_RPC = typedRpc("raft.Standby", "KeepCopy");

const SNAPSHOT_LOAD_REASONS = {
  first: "the standby was empty",
  asked: "the operator asked for it",
  compacted: "the source compacted revisions that the standby had not got",
} as const;

export const SOURCE_MAY_HAVE_LOST_KEYS_MESSAGE =
  "the source lacks the standby's newest keys, may have been restarted, and has compacted what would show whether they were deleted or lost";

export function stoppedFollowingSourceError(why: string): RaftKvError {
  const choices =
    'To use that, stop the source, and run "raftkv follow takeover --source-is-lost". To replace it, run "raftkv follow run --reload"';
  return standbyPreconditionError(`${why}, so the standby keeps its data. ${choices}`);
}

/** Enters the phase "held", in which the standby keeps its data and stops following. Returns the error for the operator. */
export function stopFollowingAndCreateError(writer: StandbyWriter, why: string): RaftKvError {
  const error = stoppedFollowingSourceError(why);
  writer.applyPhaseEvent({ kind: "parted", reason: error.message });
  return error;
}

/**
 * Copies the missing revisions from a snapshot. For etcd, sending a snapshot is far cheaper than replaying many old
 * revisions to a watch. Rejects with RaftKvError.
 */
export async function catchUpFromSnapshot(session: StandbySyncSession): Promise<void> {
  const { dependencies, writer } = session;
  dependencies.log.info("the standby is far behind, so it catches up from a snapshot");
  const position = await readSourcePosition(session.source);
  const usersMark = (await fetchAuthStatusText(session)) ?? "";
  await using snapshot = await SourceSnapshot.download(session);
  await copyUsersFromSnapshot(session, snapshot, usersMark);
  if (snapshot.compactedRevision > writer.state.revision)
    throw session.source.unavailableError("it has just compacted revisions that the standby lacks");
  for await (const batch of snapshot.changesAfter(writer.state.revision)) await session.copyRevisions(batch);
  writer.updateNotes({ progress: { sourcePosition: position, meanRevisionBytes: 0 } });
  dependencies.source.budget.resetSnapshotBackoff();
}

/** Replaces the standby's data with a new snapshot of the source. Rejects with RaftKvError. */
export async function loadSourceSnapshot(
  context: StandbySyncContext,
  reason: keyof typeof SNAPSHOT_LOAD_REASONS,
): Promise<void> {
  const { dependencies, source, writer } = context;
  const [loadReason, formerRevision, currentMs] = [
    SNAPSHOT_LOAD_REASONS[reason],
    writer.state.revision,
    writer.standbyWallClockMs,
  ];
  const position = await readSourcePosition(source);
  const usersMark = (await fetchAuthStatusText(context)) ?? "";
  const advertised = await advertisedAddresses(source);
  await using snapshot = await SourceSnapshot.download(context);
  const keepsUsers =
    (await sourceMightBeFencedAndSkippingAuth(context)) ||
    (writer.notes.users.isCopyingDisabled && reason !== "asked");
  const ancestry = reason === "compacted" ? await checkSnapshotDescendsFromStandby(snapshot, writer) : "kin";
  if (ancestry === "unproven" && !hasSameLeader(writer.notes.progress.sourcePosition, position))
    throw stopFollowingAndCreateError(writer, SOURCE_MAY_HAVE_LOST_KEYS_MESSAGE);
  if (ancestry === "disjoint")
    throw stopFollowingAndCreateError(
      writer,
      "the source lacks or has recreated all of the standby's keys, and has compacted what would show whether they were deleted or lost",
    );
  if (ancestry === "other")
    throw stopFollowingAndCreateError(
      writer,
      "the source does not continue the standby: it has lost writes, or is another cluster",
    );
  if (reason !== "first") await keepCopyOfStandby(context, reason === "asked");
  dependencies.log[reason === "first" ? "info" : "warn"](`loading a new snapshot: ${loadReason}`, {
    bytes: snapshot.bolt.file.size,
  });
  await writer.saveNotes(
    { snapshotLoad: { reason: loadReason }, agent: { notFollowingReason: "" } },
    { kind: "loadBegun" },
  );
  const { users, usersDigest } = await snapshot.readEncodedUsers();
  const staged = await writer.uploadInChunks(snapshot.encodedLeasesAndKeyVersions());
  const { revision, compactedRevision } = snapshot;
  const { notes } = writer;
  const outcome: NotesUpdate = {
    source: {
      addresses: dependencies.source.addresses,
      clusterId: source.clusterId,
      advertisedAddresses: advertised,
    },
    progress: {
      sourceRevision: revision,
      upToDateAsOfMs: currentMs,
      sourcePosition: position,
      indexMinusRevision: position.index - position.revision,
    },
    snapshotLoad: {
      revisionBeforeLoad: Math.max(notes.snapshotLoad.revisionBeforeLoad, notes.progress.sourceRevision),
    },
    comparison: {
      lastFoundEqualAtMs: 0,
      lastFoundEqualAtRevision: 0,
      mismatchRevision: 0,
      nextComparisonDeadlineMs: 0,
    },
    users: keepsUsers
      ? { isCopyPending: usersDigest !== notes.users.usersAndRolesDigest }
      : {
          usersAndRolesDigest: usersDigest,
          authStatusText: usersMark,
          isCopyingDisabled: false,
          isCopyPending: false,
        },
  };
  await writer.write(
    { action: "load", ...staged, users: keepsUsers ? "" : users, revision, compactedRevision },
    outcome,
    { kind: "loaded" },
  );
  dependencies.source.budget.resetSnapshotBackoff();
  dependencies.source.budget.resetReconnectBackoff();
  dependencies.log.info("the snapshot is loaded", { revision, formerRevision });
}

/**
 * Has a member of the standby save the data that a load will replace. The check of a snapshot's ancestry only samples
 * keys, and cannot see a lost write that the source has overwritten since. Rejects with RaftKvError, unless `isOptional`.
 */
async function keepCopyOfStandby(
  { dependencies, writer }: StandbySyncContext,
  isOptional: boolean,
): Promise<void> {
  const { standby, state } = writer;
  if (state.revision === 1 && (await countKeysAtRevision(standby, 0)) === 0) return;
  try {
    let copy = await standby.call(KEEP_COPY_RPC, {});
    while (copy.path === "") copy = await standby.call(KEEP_COPY_RPC, {});
    dependencies.log.warn("the standby's former data is saved", { member: copy.serverId, file: copy.path });
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    if (isOptional) return dependencies.log.warn("the standby's former data is not saved", { error });
    if (error.code === "unavailable") throw error;
    throw standbyPreconditionError(
      `the standby needs a snapshot of the source, but cannot save its own data first: ${error.message}. Correct that, or run "raftkv follow run --reload"`,
    );
  }
}

/**
 * Implements --reload: replaces the standby's data, even if the source is an unrelated cluster. Resolves to the new
 * revision. Rejects with RaftKvError.
 */
export async function reloadStandbyFromSource(parts: StandbySyncDependencies): Promise<number> {
  using standby = new StandbyClient(parts);
  using source = await connectSource(parts.source, parts.clock);
  const state = await standby.fetchStandbyStateOrFail();
  if (state.isOpen)
    throw standbyPreconditionError("the cluster at --address has taken over, and is no standby any more");
  if (phaseOf(state).name === "sealed")
    throw standbyPreconditionError("a takeover has begun: finish it, or use --abort");
  const hasData = state.revision > 1 || (await countKeysAtRevision(standby, 0)) > 0;
  if (hasData && (await fetchLatestRevision(source)) === 1)
    throw standbyPreconditionError("the source is empty: to follow it, create a new standby");
  const writer = await StandbyWriter.acquireWriteAccessWithRetries(parts, standby);
  try {
    await loadSourceSnapshot({ dependencies: parts, source, writer }, "asked");
  } finally {
    await writer.saveNotesAndReleaseWriteAccess();
  }
  return writer.state.revision;
}
