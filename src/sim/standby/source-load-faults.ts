/**
 * Injects faults into the standby, and checks that they do not overload the source cluster (rule Y6). Each function
 * undoes its fault before it returns. A failed check rejects with Violation.
 */
import { check } from "../checks/violation.ts";
import { request } from "../world/clients/etcd-messages.ts";
import type { SourceAndStandby } from "./site-pair.ts";

const LAG_REVISIONS = 24;
/**
 * How long the agent is kept in a crash loop. A faulty agent that forgets its rate limit on restart would request a
 * snapshot every 3 s.
 */
const RESTART_LOOP_DURATION_MS = 12_000;
const MAX_SNAPSHOTS_IN_LOOP = 2;
const ALARM_ENUM_VALUES = { activate: 1, deactivate: 2, noSpace: 1 } as const;

/**
 * Lets the standby fall far behind, and checks that it catches up without discarding its revision history. Discarding
 * is allowed only if the missing revisions have been compacted.
 */
export async function fallFarBehind(pair: SourceAndStandby): Promise<void> {
  const { workload, checker } = pair;
  await pair.endReloadAndCatchUp();
  await pair.endAgents();
  const { bulkCopyCount, revision } = checker;
  await workload.writeUntilRevision(revision + LAG_REVISIONS);
  await Promise.all([workload.sendRandomWrites(), pair.catchUp()]);
  const isCompacted = checker.stateMachines.values().some(({ store }) => store.compactedRevision > revision);
  check(
    "Standby catches up",
    isCompacted || checker.bulkCopyCount === bulkCopyCount,
    () => "it was replaced without need",
  );
}

/** Kills each agent when it requests a snapshot, as an out-of-memory kill would. The requests must stay rate-limited. */
export async function crashLoopAgent(pair: SourceAndStandby): Promise<void> {
  const { source, workload, checker, sourceLoad } = pair;
  await pair.endReloadAndCatchUp();
  await pair.endAgents();
  await workload.writeUntilRevision(checker.revision + 2);
  await workload.compact();
  const before = sourceLoad.snapshotTimesMs.length;
  sourceLoad.onSnapshot = () => pair.killAgents();
  for (
    const endMs = source.clock.nowMs() + RESTART_LOOP_DURATION_MS;
    source.clock.nowMs() < endMs;
    await source.sleep(100)
  )
    pair.ensureAgentRunning({ maxThrottleDelayMs: RESTART_LOOP_DURATION_MS });
  sourceLoad.onSnapshot = () => {};
  const count = sourceLoad.snapshotTimesMs.length - before;
  check(
    "Source is spared",
    count <= MAX_SNAPSHOTS_IN_LOOP,
    () => `a restart loop asks for ${count} snapshots`,
  );
}

export async function simulateFullStandby(pair: SourceAndStandby): Promise<void> {
  const { source, workload, sourceLoad } = pair;
  await pair.endReloadAndCatchUp();
  await pair.endAgents();
  await changeAlarm(pair, ALARM_ENUM_VALUES.activate);
  await workload.sendRandomWrites();
  if (source.environment.random.chance(0.5)) await workload.compact();
  await source.sleep(500);
  const before = sourceLoad.callCount;
  for (const lifeMs of [4000, 1000]) {
    pair.startAgent();
    await source.sleep(lifeMs);
    await pair.endAgents();
  }
  check(
    "Source is spared",
    sourceLoad.callCount === before,
    () => `a full standby makes ${sourceLoad.callCount - before} calls`,
  );
  await changeAlarm(pair, ALARM_ENUM_VALUES.deactivate);
}

function changeAlarm({ standby }: SourceAndStandby, action: number): Promise<void> {
  const change = request("Maintenance/Alarm", [1, action], [2, 7], [3, ALARM_ENUM_VALUES.noSpace]);
  return standby.requireEventually("the alarm changes", async () =>
    standby.isFromExpectedCluster(await standby.call(standby.machines[0], change)),
  );
}
