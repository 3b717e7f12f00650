/** The agent's periodic tasks: copying leases and users, tracking the source's members and fence, and comparing keys. */
import { isCompacted } from "../client/core/classify.ts";
import { STANDBY_ASSUMED_LEASE_TTL_SECONDS } from "../engine/kv/log-rules.ts";
import { KeyspaceComparison } from "./comparison.ts";
import { fetchMemberIdsOfCorruptAlarms, fenceAlarmMemberId } from "./rpc/fence.ts";
import { reconcileLeases, expireCachedTtls, fetchSourceLeases, fetchStandbyLeases } from "./leases.ts";
import { advertisedAddresses } from "./members.ts";
import { isTakingOver } from "./phase.ts";
import type { StandbySyncSession } from "./session.ts";
import { adoptSourceRateLimits } from "./source.ts";
import { abandonUnfinishedTakeover } from "./users.ts";

const LEASES_POLL_MS = 1000;
/** If the source has at most this many leases, every poll fetches all their TTLs instead of using cached ones. */
const MAX_LEASES_TO_REFETCH_EVERY_POLL = 100;
const FENCE_POLL_MS = 250;
const USERS_POLL_MS = 2000;
/** A periodic task pauses for this multiple of its running time, to limit the load on the source. */
const PAUSE_TO_TASK_DURATION_RATIO = 10;
/**
 * The periodic comparison of the standby's keys with the source's may start this late, or stall for this long, before
 * it is reported as overdue.
 */
const MAX_COMPARISON_LATENESS_MS = 60_000;

/**
 * Runs `work` periodically until the connection to the source ends. `isThorough` is true for the first call, and then
 * at most once per `keyspaceComparisonIntervalMs`.
 */
async function runPeriodically(
  session: StandbySyncSession,
  everyMs: number,
  work: (isThorough: boolean) => Promise<void>,
): Promise<void> {
  const { clock, keyspaceComparisonIntervalMs } = session.dependencies;
  for (let [thoroughMs, formerMs] = [-Infinity, 0]; ;) {
    const startMs = clock.nowMs();
    const isThorough = startMs >= thoroughMs;
    await work(isThorough);
    const tookMs = clock.nowMs() - startMs;
    if (isThorough)
      thoroughMs = startMs + Math.max(keyspaceComparisonIntervalMs, PAUSE_TO_TASK_DURATION_RATIO * tookMs);
    // The more expensive `work` is, the longer the pause. Use the shorter of its last two durations, because even cheap
    // work is slow once if an election delays it.
    await session.pause(Math.max(everyMs, PAUSE_TO_TASK_DURATION_RATIO * Math.min(tookMs, formerMs)));
    formerMs = tookMs;
  }
}

export async function copyLeasesPeriodically(session: StandbySyncSession): Promise<void> {
  const { source, writer, dependencies } = session;
  let known = await fetchStandbyLeases(writer);
  for (const [id, ttlSeconds] of known)
    if (ttlSeconds === STANDBY_ASSUMED_LEASE_TTL_SECONDS) known.delete(id);
  let formerMs = writer.standbyWallClockMs;
  let isLogged = false;
  return runPeriodically(session, LEASES_POLL_MS, async () => {
    // Cached TTLs must expire, because a client can grant the same lease id again with another TTL.
    const { standbyWallClockMs } = writer;
    if (known.size <= MAX_LEASES_TO_REFETCH_EVERY_POLL) known.clear();
    else expireCachedTtls(known, formerMs, standbyWallClockMs, dependencies.keyspaceComparisonIntervalMs);
    formerMs = standbyWallClockMs;
    known = await fetchSourceLeases(source, known);
    if (known.size > MAX_LEASES_TO_REFETCH_EVERY_POLL && !isLogged) {
      isLogged = true;
      dependencies.log.info(
        `the source has more than ${MAX_LEASES_TO_REFETCH_EVERY_POLL} leases, so a reused id without keys keeps its old TTL until its turn comes`,
        { leases: known.size },
      );
    }
    await reconcileLeases(source, writer, known);
  });
}

export function copyUsersPeriodically(session: StandbySyncSession): Promise<void> {
  return runPeriodically(session, USERS_POLL_MS, (isThorough) =>
    session.copyUsers(isThorough ? "thorough" : "quick"),
  );
}

/**
 * Keeps the stored addresses of the source's members up to date. A takeover with --source-is-lost needs them to check
 * that no member responds, because the operator may not have listed every member.
 */
export function pollSourceMembers(session: StandbySyncSession): Promise<void> {
  const { source, writer } = session;
  return runPeriodically(session, USERS_POLL_MS, async () => {
    writer.updateNotes({ source: { advertisedAddresses: await advertisedAddresses(source) } });
    if (source.isRaftKv) await adoptSourceRateLimits(session.dependencies.source, source);
  });
}

/** Abandons an interrupted takeover once the source's fence has been lifted, so that the standby follows normally again. */
export function pollFence(session: StandbySyncSession): Promise<void> {
  const { source, writer } = session;
  return runPeriodically(session, FENCE_POLL_MS, async () => {
    if (
      !isTakingOver(writer.phase) ||
      (await fetchMemberIdsOfCorruptAlarms(source)).includes(fenceAlarmMemberId(writer.standby.clusterId))
    )
      return;
    await abandonUnfinishedTakeover(session);
  });
}

export async function compareAllKeysPeriodically(session: StandbySyncSession): Promise<void> {
  const { writer, dependencies } = session;
  const { keyspaceComparisonIntervalMs } = dependencies;
  let waitMs = Math.min(
    keyspaceComparisonIntervalMs,
    writer.notes.comparison.lastFoundEqualAtMs + keyspaceComparisonIntervalMs - writer.standbyWallClockMs,
  );
  for (; ; waitMs = keyspaceComparisonIntervalMs) {
    if (waitMs > 0)
      writer.updateNotes({
        comparison: {
          nextComparisonDeadlineMs: Math.ceil(
            writer.standbyWallClockMs + waitMs + MAX_COMPARISON_LATENESS_MS,
          ),
        },
      });
    await session.pause(Math.max(0, waitMs));
    await compareAllKeys(session);
  }
}

/**
 * Compares all keys of both clusters at the standby's current revision, and stores the result in the standby. If that
 * revision is compacted meanwhile, the comparison continues at a later revision.
 */
export async function compareAllKeys(session: StandbySyncSession): Promise<void> {
  const { writer, source } = session;
  const { clock, log } = session.dependencies;
  const comparison = new KeyspaceComparison(source, writer.standby);
  const [equalMs, startMs] = [writer.standbyWallClockMs, clock.nowMs()];
  let { revision } = writer.state;
  while (!comparison.isFinished) {
    try {
      await comparison.compareNextPage(revision);
      // A slow comparison should not be reported as overdue while it makes progress. So extend its deadline in
      // proportion to the time since `startMs`. A restart resets `startMs`, so a comparison that keeps restarting still
      // becomes overdue.
      const allowedMs = Math.ceil(clock.nowMs() - startMs + MAX_COMPARISON_LATENESS_MS);
      const last = writer.notes.comparison;
      const dueMs =
        last.lastFoundEqualAtMs === 0
          ? equalMs
          : last.lastFoundEqualAtMs + session.dependencies.keyspaceComparisonIntervalMs;
      writer.updateNotes({
        comparison: {
          nextComparisonDeadlineMs: Math.max(last.nextComparisonDeadlineMs, Math.ceil(dueMs) + 2 * allowedMs),
        },
      });
    } catch (error) {
      if (!isCompacted(error)) throw error;
      await session.waitUntilStandbyHasRevision(revision + 1);
      ({ revision } = writer.state);
    }
  }
  const key = comparison.firstDifferingKey;
  if (key !== null) {
    log.error("the standby differs from the source", {
      revision,
      key: key.toString(),
      member: source.address,
    });
    return writer.saveNotes({
      comparison: { mismatchRevision: revision, mismatchingSourceAddress: source.address },
    });
  }
  const isFirst = writer.notes.comparison.lastFoundEqualAtMs === 0;
  log[isFirst ? "info" : "debug"]("the standby equals the source", { revision });
  // Clear a recorded mismatch only if it was found at the source member that was just compared. A match with one member
  // does not disprove a mismatch with another.
  const isResolved = writer.notes.comparison.mismatchingSourceAddress === source.address;
  await writer.saveNotes({
    comparison: {
      lastFoundEqualAtMs: equalMs,
      lastFoundEqualAtRevision: revision,
      ...(isResolved && { mismatchRevision: 0 }),
    },
  });
}
