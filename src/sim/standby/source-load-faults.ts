/**
 * Injects faults into the standby, and checks that they do not overload the source cluster (rule Y6). Each function
 * undoes its fault before it returns. A failed check rejects with Violation.
 */
import { check } from "../checks/violation.ts";
import { etcdRequest } from "../world/clients/etcd-messages.ts";
import type { SourceAndStandby } from "./site-pair.ts";

const INJECTED_LAG_REVISIONS = 24;
/**
 * How long the agent is kept in a crash loop. The agent's rate limit on snapshot downloads must survive restarts. An
 * agent that reset the limit would request a snapshot every 3 s, and so exceed `MAX_SNAPSHOTS_IN_CRASH_LOOP` in this
 * time.
 */
const CRASH_LOOP_DURATION_MS = 12_000;
const MAX_SNAPSHOTS_IN_CRASH_LOOP = 2;
const ALARM_ENUM_VALUES = { activate: 1, deactivate: 2, noSpace: 1 } as const;

/**
 * Lets the standby fall far behind, and checks that it catches up without discarding its revision history. Discarding
 * is allowed only if the missing revisions have been compacted.
 */
export async function letStandbyFallFarBehind(pair: SourceAndStandby): Promise<void> {
  const { workload, checker } = pair;
  await pair.stopReloadingAgentsAndAwaitCatchUp();
  await pair.stopOrKillAgents();
  const { snapshotLoadCount, standbyRevision } = checker;
  await workload.writeUntilRevision(standbyRevision + INJECTED_LAG_REVISIONS);
  await Promise.all([workload.sendRandomWrites(), pair.waitForStandbyCatchUp()]);
  const isCompacted = checker.stateMachines
    .values()
    .some(({ store }) => store.compactedRevision > standbyRevision);
  check(
    "Standby catches up",
    isCompacted || checker.snapshotLoadCount === snapshotLoadCount,
    () => "it was replaced without need",
  );
}

/** Kills each agent when it requests a snapshot, as an out-of-memory kill would. The requests must stay rate-limited. */
export async function killAgentAtEachSnapshotRequest(pair: SourceAndStandby): Promise<void> {
  const { source, workload, checker, sourceTrafficChecker } = pair;
  await pair.stopReloadingAgentsAndAwaitCatchUp();
  await pair.stopOrKillAgents();
  await workload.writeUntilRevision(checker.standbyRevision + 2);
  await workload.compact();
  const before = sourceTrafficChecker.snapshotRequestTimesMs.length;
  sourceTrafficChecker.onSnapshotRequested = () => pair.killAgents();
  for (
    const endMs = source.clock.nowMs() + CRASH_LOOP_DURATION_MS;
    source.clock.nowMs() < endMs;
    await source.sleep(100)
  )
    pair.ensureAgentRunning({ maxThrottleDelayMs: CRASH_LOOP_DURATION_MS });
  sourceTrafficChecker.onSnapshotRequested = () => {};
  const count = sourceTrafficChecker.snapshotRequestTimesMs.length - before;
  check(
    "Source is spared",
    count <= MAX_SNAPSHOTS_IN_CRASH_LOOP,
    () => `a restart loop asks for ${count} snapshots`,
  );
}

export async function simulateStandbyOutOfSpace(pair: SourceAndStandby): Promise<void> {
  const { source, workload, sourceTrafficChecker } = pair;
  await pair.stopReloadingAgentsAndAwaitCatchUp();
  await pair.stopOrKillAgents();
  await changeNoSpaceAlarm(pair, ALARM_ENUM_VALUES.activate);
  await workload.sendRandomWrites();
  if (source.environment.random.chance(0.5)) await workload.compact();
  await source.sleep(500);
  const before = sourceTrafficChecker.callCount;
  for (const lifeMs of [4000, 1000]) {
    pair.startAgent();
    await source.sleep(lifeMs);
    await pair.stopOrKillAgents();
  }
  check(
    "Source is spared",
    sourceTrafficChecker.callCount === before,
    () => `a full standby makes ${sourceTrafficChecker.callCount - before} calls`,
  );
  await changeNoSpaceAlarm(pair, ALARM_ENUM_VALUES.deactivate);
}

function changeNoSpaceAlarm({ standby }: SourceAndStandby, action: number): Promise<void> {
  const change = etcdRequest("Maintenance/Alarm", [1, action], [2, 7], [3, ALARM_ENUM_VALUES.noSpace]);
  return standby.requireEventually("the alarm changes", async () =>
    standby.isFromExpectedCluster(await standby.callEtcdApi(standby.machines[0], change)),
  );
}
