/**
 * Slows down a server's reads, responses and watches, while all keys are repeatedly overwritten and compacted. A reader
 * that failed to protect its revision from compaction would then read freed versions (rule G9).
 */
import type { CommandContent } from "../../engine/kv/commands/command.ts";
import { DirectToServerClient } from "../world/clients/direct-client.ts";
import { sendAndCheckOperation } from "../world/clients/checked-calls.ts";
import { RandomOperations } from "../world/clients/random-operations.ts";
import { sendRandomRead } from "../world/clients/range-client.ts";
import { SimWatcher } from "../world/clients/watcher.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "./healed-cluster.ts";
import { CLIENT_STOP_TIMEOUT_US } from "./targeted/durations.ts";

/** The probability that an eligible run tests slow readers. Only runs that split reads into steps of a few keys are eligible. */
const SLOW_READER_TEST_CHANCE = 0.5;
/** The probability that `compactDuringSlowReads` temporarily lifts the limits on retained revisions. */
const UNLIMITED_HISTORY_CHANCE = 0.8;
const COMPACTION_ROUNDS = 8;
const READS_PER_ROUND = 3;
const WATCHES_PER_WATCHER = 10;

export function compactDuringSlowReads(healed: HealedCluster): void {
  const { cluster, leader } = healed;
  const { random, settings, checks, fail } = cluster;
  if (leader === null || settings.rangeClients === 0 || settings.store.stepKeys >= 10) return;
  const { server } = random.pick([leader, ...healed.runningVoters]);
  if (server.state.kind !== "running" || !random.chance(SLOW_READER_TEST_CHANCE)) return;
  healed.beginPhase(`server ${server.id} reads slowly while keys are compacted: its answers must stay right`);
  const client = new DirectToServerClient("slow reader", cluster, [server], CONVERGENCE_TIMEOUT_US);
  const watcher = new SimWatcher(settings.watchers, cluster, [server], WATCHES_PER_WATCHER);
  const operations = new RandomOperations(cluster);
  const commit = (content: CommandContent): unknown => healed.runUntilExecuted(content, leader);
  // Usually lift the limits on retained revisions, because these limits would force most readers to release their pins.
  if (random.chance(UNLIMITED_HISTORY_CHANCE))
    Object.assign(cluster.historyLimits, { revisions: Infinity, bytes: Infinity });
  for (let round = 0; round < COMPACTION_ROUNDS; round += 1) {
    commit({ kind: "operation", operation: operations.randomBulkPutTxn(0.8) });
    server.taskTurnUs = healed.meanReplicationLatencyUs * random.pick([0.02, 0.1, 0.5, 4]);
    for (let read = 0; read < READS_PER_ROUND; read += 1) sendRandomRead(client, operations).catch(fail);
    sendAndCheckOperation(client, operations.randomReadAndDeleteTxn()).catch(fail);
    healed.runFor(random.int(1, 3 * healed.meanReplicationLatencyUs));
    commit({
      kind: "operation",
      operation: random.chance(0.3) ? operations.randomDelete() : operations.randomBulkPutTxn(0.5),
    });
    commit({ kind: "compact", revision: checks.stateMachineChecker.model.revision });
  }
  server.taskTurnUs = null;
  healed.runUntil(
    "Pending requests are answered",
    CLIENT_STOP_TIMEOUT_US,
    () => client.isIdle,
    () => `a slow read at ${server.name} does not end`,
  );
  watcher.stop();
  Object.assign(cluster.historyLimits, settings.history);
  healed.runUntilConverged("after the slow reads");
}
