/**
 * Decides, for each new connection to the source, whether the standby catches up by a watch or from a snapshot. If the
 * source's history has diverged, the standby stops following instead, so that its data is not overwritten.
 */
import { RaftKvError } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { fetchLatestRevision, standbyPreconditionError } from "./rpc/calls.ts";
import { fetchMemberIdsOfCorruptAlarms, fenceAlarmMemberId } from "./rpc/fence.ts";
import type { StandbySyncContext } from "./claim.ts";
import { compareHistories } from "./continuation.ts";
import {
  catchUpFromSnapshot,
  stopFollowingAndCreateError,
  stoppedFollowingSourceError,
  loadSourceSnapshot,
} from "./loading.ts";
import { estimateBacklogBytes, hasSameLeader, readSourcePosition } from "./rpc/position.ts";
import type { StandbySyncTask } from "./session.ts";
import { timeUntilSnapshotAllowedMs } from "./snapshot.ts";
import { requireClusterIsRecordedSource } from "./source.ts";
import { forceRecheckOfUsers, hasOwnLogin, hasUsers } from "./users.ts";

const DIVERGED_MESSAGE = "the source has another history than before, as after a restore";

/**
 * How copying begins on a new connection. `initialTask` brings the standby up to `watchAfterRevision`, and a watch
 * delivers all later revisions.
 */
interface CatchUpPlan {
  readonly watchAfterRevision: Revision;
  readonly initialTask: StandbySyncTask;
}

/** Checks the source's history, and chooses how to catch up. Rejects with RaftKvError if the standby cannot follow now. */
export async function planCatchUp(context: StandbySyncContext): Promise<CatchUpPlan> {
  const { dependencies, source, writer } = context;
  if (writer.state.loads === 0)
    return planSnapshotCatchUp(context, (session) => loadSourceSnapshot(session, "first"));
  const isMember = (address: string): boolean => writer.notes.source.advertisedAddresses.includes(address);
  // An unexpected cluster id is normally tolerated here, because the source may have been restored. But suppose that
  // the operator gave the source's addresses as A, B and C, and only A and B are known members. Another cluster id at C
  // probably means that C was listed by mistake, so it is refused.
  const isListedWithMembers = !isMember(source.address) && dependencies.source.addresses.some(isMember);
  await requireClusterIsRecordedSource(
    dependencies,
    source,
    writer.state,
    "elsewhere",
    isListedWithMembers ? "source" : "stranger",
  );
  const latest = await fetchLatestRevision(source);
  if (latest !== writer.state.revision) await writer.saveNotes({}, { kind: "changed" });
  const verdict = await compareHistories(source, writer);
  // Before acting on a mismatch, make sure that the connected cluster is the real source. A copy of the source, such as
  // one restored for a drill, must not make the standby stop following or reload its data.
  if (verdict !== "continued")
    await requireClusterIsRecordedSource(dependencies, source, writer.state, "stranger");
  if (verdict === "continued" ? await wasKeylessSourceWiped(context) : latest === 1)
    throw stopFollowingAndCreateError(writer, "the source has come back empty");
  if (verdict === "parted") throw stopFollowingAndCreateError(writer, DIVERGED_MESSAGE);
  if (verdict === "different") {
    writer.updateNotes({
      comparison: { mismatchRevision: writer.state.revision, mismatchingSourceAddress: source.address },
    });
    throw stopFollowingAndCreateError(
      writer,
      `the source at ${source.address} has the same changes, but other keys`,
    );
  }
  writer.recordSourceRevision(latest);
  return verdict === "compacted" ? planCatchUpFromCompactedSource(context) : planForSameHistory(context);
}

async function planCatchUpFromCompactedSource(context: StandbySyncContext): Promise<CatchUpPlan> {
  const { writer } = context;
  const { phase } = writer;
  if (phase.name === "held")
    throw phase.reason
      ? standbyPreconditionError(phase.reason)
      : stopFollowingAndCreateError(writer, DIVERGED_MESSAGE);
  if (writer.notes.comparison.mismatchRevision > 0)
    throw stoppedFollowingSourceError("a comparison has found a difference");
  return planSnapshotCatchUp(context, (session) => loadSourceSnapshot(session, "compacted"));
}

async function planForSameHistory(context: StandbySyncContext): Promise<CatchUpPlan> {
  const { dependencies, source, writer } = context;
  const { sourcePosition, meanRevisionBytes } = writer.notes.progress;
  const [own, now] = [writer.state.revision, await readSourcePosition(source)];
  writer.applyPhaseEvent({ kind: "continued" });
  // If the source still has this standby's fence alarm, a takeover is unfinished. The standby's phase may no longer
  // show that, because the phase "held" replaces "fenced" when the histories seem to diverge. So go back to "fenced".
  if ((await fetchMemberIdsOfCorruptAlarms(source)).includes(fenceAlarmMemberId(writer.standby.clusterId)))
    writer.applyPhaseEvent({ kind: "fencing" });
  writer.updateNotes({ source: { addresses: dependencies.source.addresses } });
  if (writer.phase.name === "following" && !hasSameLeader(sourcePosition, now)) forceRecheckOfUsers(context);
  const bytes = estimateBacklogBytes(sourcePosition, now, now.revision - own, meanRevisionBytes);
  if (bytes > dependencies.source.budget.sourceLoadLimits.maxWatchBacklogBytes)
    return planSnapshotCatchUp(context, catchUpFromSnapshot);
  // Copy the users first. Otherwise a user whose permission was revoked at the source could read the new revisions from
  // the standby.
  return { watchAfterRevision: own, initialTask: (session) => session.copyUsers("quick") };
}

async function planSnapshotCatchUp(
  context: StandbySyncContext,
  prepare: StandbySyncTask,
): Promise<CatchUpPlan> {
  const waitMs = await timeUntilSnapshotAllowedMs(context, "keys");
  if (waitMs <= 0)
    return { watchAfterRevision: await fetchLatestRevision(context.source), initialTask: prepare };
  const wait = `it needs a snapshot, and spares the source for another ${Math.ceil(waitMs / 1000)} s, unless you run "raftkv follow run --reload"`;
  const { lastConnectionError } = context.writer.notes.agent;
  throw new RaftKvError(
    "unavailable",
    lastConnectionError ? `${wait}. The last attempt has ended with: ${lastConnectionError}` : wait,
  );
}

/**
 * Detects that a source that never had keys was wiped. There are no revisions to compare, so the only sign is that
 * the standby has users while the source has none.
 */
async function wasKeylessSourceWiped({ source, writer }: StandbySyncContext): Promise<boolean> {
  // A standby's own users say nothing about the source.
  if (hasOwnLogin(writer.state) && !writer.notes.users.authStatusText.includes("true")) return false;
  return writer.state.revision === 1 && (await hasUsers(writer.standby)) && !(await hasUsers(source));
}
