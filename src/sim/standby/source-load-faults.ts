/** Standby faults that must not overload the source cluster (rule Y6). Each undoes its fault, or rejects with Violation. */
import { check } from "../checks/violation.ts";
import { request } from "../world/clients/etcd-messages.ts";
import type { SitePair } from "./site-pair.ts";

const LAG_REVISIONS = 24;
/** How long the agent is kept in a crash loop. If restarts reset its rate limit, it would request a snapshot every 3 s. */
const RESTART_LOOP_DURATION_MS = 12_000;
const MAX_SNAPSHOTS_IN_LOOP = 2;
const ALARM = { activate: 1, deactivate: 2, noSpace: 1 } as const;

/** Lets the standby fall far behind. It must keep its history, even if it catches up from a snapshot. */
export async function fallFarBehind(pair: SitePair): Promise<void> {
  const { workload, checker } = pair;
  await pair.settle();
  await pair.endAgents();
  const { loads, revision } = checker;
  await workload.advanceTo(revision + LAG_REVISIONS);
  await Promise.all([workload.write(), pair.catchUp()]);
  const isCompacted = checker.states.values().some(({ store }) => store.compactedRevision > revision);
  check("Standby catches up", isCompacted || checker.loads === loads, () => "it was replaced without need");
}

/** Kills each agent when it requests a snapshot, as an out-of-memory kill would. The requests must stay rate-limited. */
export async function restartInLoop(pair: SitePair): Promise<void> {
  const { source, workload, checker, meter } = pair;
  await pair.settle();
  await pair.endAgents();
  await workload.advanceTo(checker.revision + 2);
  await workload.compact();
  const before = meter.snapshotTimesMs.length;
  meter.onSnapshot = () => pair.killAgents();
  for (
    const endMs = source.clock.nowMs() + RESTART_LOOP_DURATION_MS;
    source.clock.nowMs() < endMs;
    await source.sleep(100)
  )
    pair.ensureAgentRunning({ maxRestMs: RESTART_LOOP_DURATION_MS });
  meter.onSnapshot = () => {};
  const count = meter.snapshotTimesMs.length - before;
  check(
    "Source is spared",
    count <= MAX_SNAPSHOTS_IN_LOOP,
    () => `a restart loop asks for ${count} snapshots`,
  );
}

export async function fillStandby(pair: SitePair): Promise<void> {
  const { source, workload, meter } = pair;
  await pair.settle();
  await pair.endAgents();
  await changeAlarm(pair, ALARM.activate);
  await workload.write();
  if (source.environment.random.chance(0.5)) await workload.compact();
  await source.sleep(500);
  const before = meter.calls;
  for (const lifeMs of [4000, 1000]) {
    pair.startAgent();
    await source.sleep(lifeMs);
    await pair.endAgents();
  }
  check(
    "Source is spared",
    meter.calls === before,
    () => `a full standby makes ${meter.calls - before} calls`,
  );
  await changeAlarm(pair, ALARM.deactivate);
}

function changeAlarm({ standby }: SitePair, action: number): Promise<void> {
  const change = request("Maintenance/Alarm", [1, action], [2, 7], [3, ALARM.noSpace]);
  return standby.requireEventually("the alarm changes", async () =>
    standby.isFromRealCluster(await standby.call(standby.machines[0], change)),
  );
}
