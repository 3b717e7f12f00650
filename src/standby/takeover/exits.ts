/**
 * Implements two flags of the takeover command. --abort lets the source accept writes again. --source-is-lost makes the
 * standby writable although the source is gone, and so cannot be fenced or fully copied.
 */
import { hasStaleUsers } from "../../auth/stale-users.ts";
import { isoTimeText } from "../../backup/archive/coverage-text.ts";
import { raftKvErrorOrRethrow, RaftKvError } from "../../base/errors.ts";
import { STANDBY_ASSUMED_LEASE_TTL_SECONDS } from "../../engine/kv/log-rules.ts";
import { revisionAfterLostWrites } from "../../engine/kv/revision-jump.ts";
import { pause } from "../../base/clock.ts";
import { standbyPreconditionError, STATUS_RPC } from "../rpc/calls.ts";
import { StandbyWriter, type StandbySyncContext } from "../claim.ts";
import { readStandbyNotes } from "../notes.ts";
import { fetchMemberIdsOfCorruptAlarms, fenceAlarmMemberId, setFence } from "../rpc/fence.ts";
import { IDENTIFY_SERVER_TIMEOUT_MS, identifyServerAt } from "../members.ts";
import type { StandbySyncDependencies } from "../dependencies.ts";
import { isTakingOver, phaseOf } from "../phase.ts";
import { connectSource, requireClusterIsRecordedSource, sourceAccessOptions } from "../source.ts";
import type { StandbyClient } from "../standby-client.ts";
import {
  abandonUnfinishedTakeover,
  couldFenceDisablePermissionChecks,
  hasOwnLogin,
  OWN_LOGIN_MESSAGE,
} from "../users.ts";
import {
  NOT_COPIED_NOTICE,
  noOpPlanForCompletedTakeover,
  UNSAFE_FENCE_WARNING,
  type TakeoverPlan,
} from "./plan.ts";

/** How long to wait for the agent to advance `progress.upToDateAsOfMs`, which shows that it still reaches the source. */
const AGENT_REPORT_WAIT_MS = 1500;

/** Lifts the fence, and resolves to a message for the operator. Rejects with RaftKvError. */
export async function abortTakeover(parts: StandbySyncDependencies, standby: StandbyClient): Promise<string> {
  const state = await standby.fetchStandbyStateOrFail().catch((error: unknown) => {
    const { code, message } = raftKvErrorOrRethrow(error);
    throw new RaftKvError(
      code,
      `${message}. If the standby is gone, and has not taken over, use "raftkv follow fence SOURCE --abort"`,
    );
  });
  if (state.isOpen)
    throw standbyPreconditionError(
      "the standby has taken over, and may have writes that the source lacks: the fence stays",
    );
  using source = await connectSource(sourceAccessOptions(parts, state, true), parts.clock);
  await requireClusterIsRecordedSource(parts, source, state, "elsewhere");
  const fence = fenceAlarmMemberId(standby.clusterId);
  const alarms = await fetchMemberIdsOfCorruptAlarms(source);
  const isFull = (await source.call(STATUS_RPC, {})).errors.some((text) => text.includes("NOSPACE"));
  let warning = "";
  if (isTakingOver(phaseOf(state)) || alarms.includes(fence)) {
    using writer = await StandbyWriter.acquireWriteAccessWithRetries(parts, standby);
    writer.applyPhaseEvent({ kind: "fencing" });
    // Mark the standby's copy as incomplete before lifting the fence, so that no takeover can finish without fencing
    // the source again.
    await writer.saveNotes({}, { kind: "changed" });
    await setFence(source, fence, false);
    await abandonUnfinishedTakeover({ dependencies: parts, source, writer });
    warning = await warningIfFenceDisablesAuth({ dependencies: parts, source, writer });
    await writer.saveNotesAndReleaseWriteAccess({ source: { members: [] } });
  }
  if (alarms.some((id) => id !== fence))
    throw standbyPreconditionError(
      "the source is not fenced for this standby any more, but another alarm CORRUPT still refuses its writes",
    );
  if (alarms.length === 0) return `The source is not fenced.${warning}`;
  return isFull
    ? `The fence is lifted, but the source has the alarm NOSPACE, and refuses new data.${warning}`
    : `The fence is lifted: the source takes writes again.${warning}`;
}

async function warningIfFenceDisablesAuth(context: StandbySyncContext): Promise<string> {
  const { writer } = context;
  if (!(await couldFenceDisablePermissionChecks(context, writer.standby))) return "";
  return writer.notes.users.isCopyingDisabled
    ? ` ${UNSAFE_FENCE_WARNING} That may have happened: check its users, roles and passwords now. The standby keeps its own until "raftkv follow run --reload".`
    : ` ${UNSAFE_FENCE_WARNING} None has changed.`;
}

/** Plans a takeover with --source-is-lost. Rejects with RaftKvError if there is any sign that the source still runs. */
export async function planTakeoverOfLostSource(
  parts: StandbySyncDependencies,
  standby: StandbyClient,
): Promise<TakeoverPlan> {
  const before = await standby.fetchStandbyStateOrFail();
  if (before.isOpen) return noOpPlanForCompletedTakeover(parts, before);
  if (before.loads === 0)
    throw standbyPreconditionError("the standby has no data: it has not finished loading its first snapshot");
  const { addresses: source, advertisedAddresses } = readStandbyNotes(before).source;
  const isForeign = (address: string): boolean => !parts.standby.addresses.includes(address);
  const addresses = [...new Set([...parts.source.addresses, ...source, ...advertisedAddresses])].filter(
    isForeign,
  );
  const requireSilence = async (): Promise<void> => {
    const found = await Promise.all([
      respondingAddresses(parts, standby, addresses),
      addressesThatHangUp(parts, advertisedAddresses.filter(isForeign)),
    ]);
    const alive = [...new Set(found.flat())];
    if (alive.length > 0)
      throw standbyPreconditionError(
        `the source is not lost: it answers at ${alive.join(", ")}. Take over without --source-is-lost, or stop it first`,
      );
  };
  await Promise.all([requireSilence(), pause(parts.clock, AGENT_REPORT_WAIT_MS)]);
  const state = await standby.fetchStandbyStateOrFail();
  const { progress, snapshotLoad, comparison } = readStandbyNotes(state);
  const { upToDateAsOfMs, sourceRevision } = progress;
  const { mismatchRevision, lastFoundEqualAtMs } = comparison;
  const reached = standbyPreconditionError('the source is not lost: "raftkv follow run" still reaches it');
  if (upToDateAsOfMs > before.timeMs) throw reached;
  if (state.revision > before.revision && state.revision < sourceRevision)
    throw standbyPreconditionError(
      '"raftkv follow run" is still copying revisions that it has received: repeat the command',
    );
  const ports = await Promise.all(addresses.map(parts.probePort));
  const doubtful = addresses.filter((_, at) => ports[at] !== "refused");
  const highestKnown = Math.max(state.revision, sourceRevision, snapshotLoad.revisionBeforeLoad);
  const revision = revisionAfterLostWrites(highestKnown, upToDateAsOfMs, state.timeMs);
  const lines = [
    `The standby has revision ${state.revision}, with every write up to ${isoTimeText(upToDateAsOfMs)}. Later writes may be missing.`,
    sourceRevision > state.revision &&
      `The revisions ${state.revision + 1} to ${sourceRevision} are known to be missing.`,
    `The last changes of leases and users may be missing, too. A lease whose TTL is not known gets ${STANDBY_ASSUMED_LEASE_TTL_SECONDS} s.`,
    hasStaleUsers(state.notes) &&
      'The users and roles may be older than the keys. Once the standby opens, users that the source has deleted and rights that it has revoked work again. "raftkv check" warns until you have checked them.',
    mismatchRevision > 0 && `The standby differed from the source at revision ${mismatchRevision}.`,
    lastFoundEqualAtMs === 0 && "The standby was never proven equal to the source.",
    doubtful.length > 0 && `The source may still run at ${doubtful.join(", ")}.`,
    NOT_COPIED_NOTICE,
    hasOwnLogin(state) && OWN_LOGIN_MESSAGE,
    "The source must never serve clients again: both clusters would take writes, and a lock could have two holders.",
    `The revision is bumped to ${revision}, and the history is compacted, so that watchers read their keys again.`,
  ];
  const run = async (): Promise<string> => {
    await requireSilence();
    using writer = await StandbyWriter.acquireWriteAccessWithRetries(parts, standby);
    if (writer.notes.progress.upToDateAsOfMs > before.timeMs || writer.state.loads !== state.loads)
      throw reached;
    await writer.write(
      { action: "open", revision },
      { agent: { notFollowingReason: "" } },
      { kind: "opened", isSourceLost: true },
    );
    return `The standby has taken over at revision ${revision}. Never start the source again.`;
  };
  return { confirmationLines: lines.filter((line) => line !== false), run };
}

/** Resolves to the addresses at which a server other than the standby responds, even if with an error. */
export async function respondingAddresses(
  { source }: StandbySyncDependencies,
  standby: StandbyClient,
  addresses: readonly string[],
): Promise<readonly string[]> {
  const ownId = await standby.etcdClusterId();
  const answerers = await Promise.all(
    addresses.map((address) => identifyServerAt(source, address, "callWithoutLoginRetry")),
  );
  return addresses.filter((_, at) => (answerers[at]?.clusterId ?? ownId) !== ownId);
}

/**
 * Resolves to the addresses at which a process accepts a connection and closes it at once, as a server does if the
 * client lacks a certificate.
 */
async function addressesThatHangUp(
  { source, clock, probePort }: StandbySyncDependencies,
  addresses: readonly string[],
): Promise<readonly string[]> {
  const rejections = addresses.map(async (address) => {
    const endMs = clock.nowMs() + 0.9 * IDENTIFY_SERVER_TIMEOUT_MS;
    const hasFailed = (await identifyServerAt(source, address, "callWithoutLoginRetry")) === null;
    return hasFailed && clock.nowMs() < endMs && (await probePort(address)) === "open" ? [address] : [];
  });
  return (await Promise.all(rejections)).flat();
}
