/**
 * Decides, for each new connection to the source, whether the standby catches up by a watch, needs a snapshot, or must
 * stop following to keep its data.
 */
import { RaftKvError } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { latestRevision, followRefusal } from "./rpc/calls.ts";
import { corruptAlarmIds, fenceIdOf } from "./rpc/fence.ts";
import type { FollowContext } from "./claim.ts";
import { compareHistories } from "./continuation.ts";
import { catchUpFromSnapshot, stopFollowing, keepsDataError, loadSourceSnapshot } from "./loading.ts";
import { backlogBytes, hasSameLeader, readSourcePosition } from "./rpc/position.ts";
import type { FollowTask } from "./session.ts";
import { snapshotWaitMs } from "./snapshot.ts";
import { requireSource } from "./source.ts";
import { invalidateUsersMark, hasUsers } from "./users.ts";

const DIVERGED_MESSAGE = "the source has another history than before, as after a restore";

/**
 * How copying begins on a new connection: a watch delivers the revisions after `start`, and `prepare` brings the
 * standby up to `start`.
 */
interface CatchUpPlan {
  readonly start: Revision;
  readonly prepare: FollowTask;
}

/** Checks the source's history, and chooses how to catch up. Rejects with RaftKvError if the standby cannot follow now. */
export async function planCatchUp(connected: FollowContext): Promise<CatchUpPlan> {
  const { parts, source, claim } = connected;
  if (claim.state.loads === 0)
    return planWithSnapshot(connected, (session) => loadSourceSnapshot(session, "first"));
  const isMember = (address: string): boolean => claim.notes.source.advertised.includes(address);
  // Normally, another cluster id at this address may mean that the source was restored. But if the operator has also
  // listed known members of the source, it means that this address is wrong.
  const isListedWithMembers = !isMember(source.address) && parts.source.addresses.some(isMember);
  await requireSource(parts, source, claim.state, "elsewhere", isListedWithMembers ? "source" : "stranger");
  const latest = await latestRevision(source);
  if (latest !== claim.state.revision) await claim.save({}, { kind: "changed" });
  const verdict = await compareHistories(source, claim);
  // A copy of the source, such as one restored for a drill, must neither stop the standby nor replace its data.
  if (verdict !== "continued") await requireSource(parts, source, claim.state, "stranger");
  if (verdict === "continued" ? await hasLostUsers(connected) : latest === 1)
    throw stopFollowing(claim, "the source has come back empty");
  if (verdict === "parted") throw stopFollowing(claim, DIVERGED_MESSAGE);
  if (verdict === "different") {
    claim.updateNotes({
      comparison: { differentRevision: claim.state.revision, differentMember: source.address },
    });
    throw stopFollowing(claim, `the source at ${source.address} has the same changes, but other keys`);
  }
  claim.noteSourceRevision(latest);
  return verdict === "compacted" ? planAfterCompaction(connected) : planForSameHistory(connected);
}

async function planAfterCompaction(connected: FollowContext): Promise<CatchUpPlan> {
  const { claim } = connected;
  const { phase } = claim;
  if (phase.name === "held")
    throw phase.reason ? followRefusal(phase.reason) : stopFollowing(claim, DIVERGED_MESSAGE);
  if (claim.notes.comparison.differentRevision > 0)
    throw keepsDataError("a comparison has found a difference");
  return planWithSnapshot(connected, (session) => loadSourceSnapshot(session, "compacted"));
}

async function planForSameHistory(connected: FollowContext): Promise<CatchUpPlan> {
  const { parts, source, claim } = connected;
  const { position, revisionBytes } = claim.notes.progress;
  const [own, now] = [claim.state.revision, await readSourcePosition(source)];
  claim.applyPhaseEvent({ kind: "continued" });
  // If the source is still fenced for this standby, record the unfinished takeover again. The standby forgets it when
  // it stops following (phase "held").
  if ((await corruptAlarmIds(source)).includes(fenceIdOf(claim.standby.clusterId)))
    claim.applyPhaseEvent({ kind: "fencing" });
  claim.updateNotes({ source: { addresses: parts.source.addresses } });
  if (claim.phase.name === "following" && !hasSameLeader(position, now)) invalidateUsersMark(connected);
  const bytes = backlogBytes(position, now, now.revision - own, revisionBytes);
  if (bytes > parts.source.budget.allowance.backlogBytes)
    return planWithSnapshot(connected, catchUpFromSnapshot);
  // Users are copied first, so that a revoked permission cannot be used to read the missed revisions.
  return { start: own, prepare: (session) => session.copyUsers("quick") };
}

async function planWithSnapshot(connected: FollowContext, prepare: FollowTask): Promise<CatchUpPlan> {
  const waitMs = await snapshotWaitMs(connected, "keys");
  if (waitMs <= 0) return { start: await latestRevision(connected.source), prepare };
  const wait = `it needs a snapshot, and spares the source for another ${Math.ceil(waitMs / 1000)} s, unless you run "raftkv follow run --reload"`;
  const { sessionFault } = connected.claim.notes.agent;
  throw new RaftKvError(
    "unavailable",
    sessionFault ? `${wait}. The last attempt has ended with: ${sessionFault}` : wait,
  );
}

/** Resolves to whether the source has lost all users. If it never had keys, that is the only sign that it was wiped. */
async function hasLostUsers({ source, claim }: FollowContext): Promise<boolean> {
  return claim.state.revision === 1 && (await hasUsers(claim.standby)) && !(await hasUsers(source));
}
