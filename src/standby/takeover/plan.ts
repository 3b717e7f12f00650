/**
 * Checks the preconditions of a takeover, and describes it to the operator. Planning changes no keys, and does not
 * fence the source.
 */
import { isoTimeText } from "../../backup/archive/coverage-text.ts";
import { raftKvErrorOrRethrow, RaftKvError } from "../../base/errors.ts";
import { pause } from "../../base/clock.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { fetchLatestRevision, standbyPreconditionError, STATUS_RPC } from "../rpc/calls.ts";
import { StandbyWriter, type ReadOnlyStandbySyncContext } from "../claim.ts";
import { readStandbyNotes } from "../notes.ts";
import { fetchMemberIdsOfCorruptAlarms, fenceAlarmMemberId, isFenceAlarmRaised } from "../rpc/fence.ts";
import type { ClusterLink } from "../rpc/link.ts";
import { advertisedMembers } from "../members.ts";
import type { StandbySyncDependencies } from "../dependencies.ts";
import { phaseOf } from "../phase.ts";
import {
  connectSource,
  requireClusterIsRecordedSource,
  probeFormerSourceAndGetWarning,
  sourceAccessOptions,
} from "../source.ts";
import type { StandbyClient } from "../standby-client.ts";
import {
  couldFenceDisablePermissionChecks,
  USERS_NOT_COPIED_MESSAGE,
  hasUncopiedUserChanges,
  hasOwnLogin,
  OWN_LOGIN_MESSAGE,
} from "../users.ts";
import {
  MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS,
  probeSourceMembers,
  type SourceShutdownCheck,
} from "./stop-check.ts";

/** A takeover is refused if the standby needs longer than this to reach the source's current revision. */
export const STANDBY_CATCH_UP_TIMEOUT_MS = 3000;
export const TAKEOVER_POLL_INTERVAL_MS = 100;

export const NOT_COPIED_NOTICE =
  "Not copied: the cluster id, members, alarms, limits, compactions, the times and authors of revisions, logins, and settings such as the quota.";
export const UNSAFE_FENCE_WARNING =
  "Behind a fence, etcd 3.4 and 3.5 let anybody change users and roles, and so become root.";

const TAKEOVER_STEP_TEXTS = [
  '1. Fence the source. From then on it refuses writes, with the error "corrupt cluster", and fails /health.',
  "2. Copy its last revisions, leases and users. Change no users or members from now on.",
  "3. Wait until you have stopped all its members. Until then, --abort lifts the fence.",
  `4. Open the standby when you confirm the stop, or else after ${MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS / 1000} s. That cannot be undone.`,
];

export interface TakeoverPlan {
  /** The text that the operator must confirm. It is empty if no confirmation is needed. */
  readonly confirmationLines: readonly string[];
  /**
   * Executes the plan, and resolves to its final message. `tell` prints progress. `ask` puts a yes-or-no question to
   * the operator, and is absent if nobody can answer. Rejects with RaftKvError.
   */
  run(tell: (line: string) => void, ask?: (question: string) => Promise<boolean>): Promise<string>;
}

export interface TakeoverContext {
  readonly dependencies: StandbySyncDependencies;
  readonly standby: StandbyClient;
  readonly shutdownCheck: SourceShutdownCheck;
}

/** Returns an empty plan for a standby that has already taken over. Rejects with RaftKvError if the source runs again. */
export async function noOpPlanForCompletedTakeover(
  parts: StandbySyncDependencies,
  state: StandbyState,
): Promise<TakeoverPlan> {
  const problem = await probeFormerSourceAndGetWarning(parts.source, state);
  if (problem !== null) throw standbyPreconditionError(`the standby has already taken over, but ${problem}`);
  return { confirmationLines: [], run: async () => "The standby has already taken over." };
}

/**
 * Resolves to the plan's text, and to whether the source is reachable. Rejects with RaftKvError if the standby must not
 * take over.
 */
export async function checkAndDescribeTakeover(
  planner: TakeoverContext,
  state: StandbyState,
): Promise<{ readonly lines: readonly string[]; readonly hasSource: boolean }> {
  const { dependencies, standby } = planner;
  requireConsistentStandby(state);
  const alarm = (await standby.call(STATUS_RPC, {})).errors.find((text) => text.includes("alarm"));
  if (alarm !== undefined) throw standbyPreconditionError(`the standby would refuse writes: ${alarm}`);
  const found = await connectSource(sourceAccessOptions(dependencies, state), dependencies.clock).catch(
    raftKvErrorOrRethrow,
  );
  if (found instanceof RaftKvError)
    return { lines: await describePlanForUnreachableSource(planner, state, found), hasSource: false };
  using source = found;
  return { lines: await describePlanForReachableSource(planner, state, source), hasSource: true };
}

async function describePlanForReachableSource(
  planner: TakeoverContext,
  state: StandbyState,
  source: ClusterLink,
): Promise<readonly string[]> {
  const { dependencies, standby, shutdownCheck } = planner;
  const notes = readStandbyNotes(state);
  const { lastFoundEqualAtMs } = notes.comparison;
  await requireClusterIsRecordedSource(dependencies, source, state);
  const fence = fenceAlarmMemberId(standby.clusterId);
  const [isFenced, revision] = [
    (await fetchMemberIdsOfCorruptAlarms(source)).includes(fence),
    await fetchLatestRevision(source),
  ];
  // The phase "sealed" says that the source is fenced and fully copied. If that is no longer true, record it in the
  // standby now. The operator might stop the source before the next takeover attempt, which would have to trust the
  // stored phase.
  if (phaseOf(state).name === "sealed") {
    const writer = { state, notes };
    if (!isFenced || (await sourceHasUncopiedChanges({ dependencies, source, writer })))
      await (
        await StandbyWriter.acquireWriteAccessWithRetries(dependencies, standby)
      ).saveNotesAndReleaseWriteAccess(
        { progress: { sourceRevision: Math.max(revision, state.revision) } },
        { kind: "changed" },
      );
  }
  await isFenceAlarmRaised(source, fence);
  if (revision < state.revision)
    throw standbyPreconditionError(`the standby differs: the source has gone back to revision ${revision}`);
  if (notes.users.isCopyingDisabled && !isFenced)
    throw standbyPreconditionError(
      `${USERS_NOT_COPIED_MESSAGE}. Check those of the source, and then run "raftkv follow run --reload"`,
    );
  // If the source is already fenced, there is no need to wait: the takeover itself copies the remaining revisions.
  if (!isFenced) await waitForStandbyRevision(planner, revision);
  const members = await probeSourceMembers(dependencies, source, notes.source.members);
  const lines = [
    `The source has revision ${revision}${isFenced ? ", and is fenced already" : ", and so has the standby"}.`,
    lastFoundEqualAtMs > 0
      ? `They were last proven equal at ${isoTimeText(lastFoundEqualAtMs)}.`
      : "They will be compared first.",
    ...TAKEOVER_STEP_TEXTS,
    ...shutdownCheck.describeWhenMembersCountAsStopped(members),
    members.every(({ clientAddresses }) => clientAddresses.length === 0) &&
      'No member answers at its own address. If SOURCE is a load balancer, the fence will fail its health check: then only "raftkv follow fence MEMBER --abort" lifts it, on a machine that reaches a member.',
    NOT_COPIED_NOTICE,
    hasOwnLogin(state) && OWN_LOGIN_MESSAGE,
    (await couldFenceDisablePermissionChecks({ dependencies, source }, standby)) &&
      `${UNSAFE_FENCE_WARNING} No such change is copied, but after --abort the source keeps it.`,
  ];
  return lines.filter((line) => line !== false);
}

async function describePlanForUnreachableSource(
  { dependencies, shutdownCheck }: TakeoverContext,
  state: StandbyState,
  error: RaftKvError,
): Promise<readonly string[]> {
  const { members, advertisedAddresses } = readStandbyNotes(state).source;
  const phase = phaseOf(state);
  if (error.code !== "unavailable") throw error;
  if (phase.name !== "sealed") {
    const isListening = (await Promise.all(advertisedAddresses.map(dependencies.probePort))).includes("open");
    const advice = isListening
      ? `Its members are at ${advertisedAddresses.join(",")}`
      : "The standby may lack the last changes, so start the source again. If it is gone for good, use --source-is-lost";
    throw new RaftKvError(error.code, `${error.message}. ${advice}`);
  }
  // Calls to the source fail, so this command cannot verify the fence. It can still probe the members' ports. Refuse
  // the takeover if the probes find a majority running: the fence may have been lifted, and other clients could be
  // writing.
  if (
    2 * (await shutdownCheck.notStoppedReasons(members)).filter((doubt) => doubt === "runs").length >
    members.length
  )
    throw error;
  return [
    `The source does not answer. At ${isoTimeText(phase.atMs)} it was fenced, and the standby had all of it, up to revision ${state.revision}.`,
    "If somebody has lifted the fence since, writes may be missing: then start the source again first.",
    "The standby opens when all members of the source are known to be stopped. That cannot be undone.",
    ...shutdownCheck.describeWhenMembersCountAsStopped(members),
    NOT_COPIED_NOTICE,
  ];
}

async function waitForStandbyRevision(
  { dependencies: { clock }, standby }: TakeoverContext,
  wanted: number,
): Promise<void> {
  for (
    const endMs = clock.nowMs() + STANDBY_CATCH_UP_TIMEOUT_MS;
    ;
    await pause(clock, TAKEOVER_POLL_INTERVAL_MS)
  ) {
    const { revision } = await standby.fetchStandbyStateOrFail();
    if (revision >= wanted) return;
    if (clock.nowMs() > endMs) throw standbyBehindError(revision, wanted);
  }
}

/**
 * Resolves to whether the source's revision or users differ from the standby's copy, or the source has new members.
 * Users and members can change even while the source is fenced.
 */
export async function sourceHasUncopiedChanges(seen: ReadOnlyStandbySyncContext): Promise<boolean> {
  const { source, writer } = seen;
  if ((await fetchLatestRevision(source)) !== writer.state.revision) return true;
  return (await hasUncopiedUserChanges(seen)) || sourceHasNewMember(seen);
}

export async function sourceHasNewMember({ source, writer }: ReadOnlyStandbySyncContext): Promise<boolean> {
  return (await advertisedMembers(source)).some(
    ({ id }) => !writer.notes.source.members.some((each) => each.id === id),
  );
}

export function requireConsistentStandby(state: StandbyState): void {
  const { mismatchRevision } = readStandbyNotes(state).comparison;
  if (phaseOf(state).name === "loading")
    throw standbyPreconditionError("the standby is behind: it has not finished loading a snapshot");
  if (mismatchRevision > 0)
    throw standbyPreconditionError(`the standby differs from the source at revision ${mismatchRevision}`);
}

export function standbyBehindError(own: number, source: number): RaftKvError {
  return standbyPreconditionError(
    `the standby is behind: it has revision ${own}, and the source ${source}. See "raftkv follow status"`,
  );
}
