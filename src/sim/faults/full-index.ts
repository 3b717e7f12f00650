/**
 * Deletes many keys at once while the key index is nearly full. The tombstones take the index over its limit, so the
 * leader compacts the deletion at once. Watches that have not received it yet must still deliver or fail (rule W7).
 */
import { prefixKeyRange } from "../../engine/kv/key-range.ts";
import { check } from "../checks/violation.ts";
import { plainPut } from "../model/store-model.ts";
import { WatchConnection } from "../world/clients/watch-connection.ts";
import { range } from "../world/cluster.ts";
import { unconditionalTxn } from "../../engine/kv/txn/transaction.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "./healed-cluster.ts";

const KEY_PREFIX = "index ";
const MAX_KEYS = 100;
const MAX_WATCHERS = 8;
/** The probability that a watcher stops reading for a while, and the longest such pause. */
const PAUSE_CHANCE = 0.2;
const MAX_PAUSE_US = 4_000_000;
/** The probability that the limit drops after the compaction, so that even watches that make progress are evicted. */
const LOWER_LIMIT_CHANCE = 0.5;
const MAX_TASK_TURN_US = 2000;
/** A real member runs several tasks between two turns of its node, which are 20 µs apart here. */
const TASK_TURNS_US = [2, 5, null] as const;
/** A server that evicts its few readers this often is in a loop, which would take minutes to simulate until the timeout. */
const MAX_EVICTIONS = 2000;

export function deleteFromFullIndex(healed: HealedCluster): void {
  const { cluster, leader } = healed;
  const { random, settings } = cluster;
  // The deletion is large only in runs that split their work into steps of a few keys.
  if (leader === null || settings.store.stepKeys >= 10) return;
  const { server } = random.pick([leader, ...healed.runningVoters]);
  healed.beginPhase(`a deletion overfills the index: the watches at ${server.name} must deliver or fail`);
  const puts = range(random.int(1, MAX_KEYS)).map((n) => plainPut({ key: KEY_PREFIX + n, value: `${n}` }));
  healed.runUntilExecuted({ kind: "operation", operation: unconditionalTxn(puts) });
  healed.runUntilConverged("before the index is limited");
  const { machine } = server;
  if (machine === null) return;

  const connections = range(random.int(1, MAX_WATCHERS)).map((id) => {
    const options = {
      range: { ...prefixKeyRange(KEY_PREFIX), start: KEY_PREFIX + id },
      wantsPuts: true,
      wantsDeletions: true,
      wantsFormer: random.chance(0.5),
      wantsProgress: false,
      mayBeSplit: random.chance(0.5),
    };
    return new WatchConnection(cluster, server, { options, eventChecker: null }, (what, detail) =>
      cluster.recordTraceEvent({ subject: `index watcher ${id}`, what, detail }),
    );
  });
  const isDelivered = (): boolean => !connections.some(({ isWaiting }) => isWaiting);
  const evictionsBefore = machine.pinInvalidationCount;
  const evictions = (): number => machine.pinInvalidationCount - evictionsBefore;
  const waitForWatches = (what: string): void => {
    const describeSilence = (): string =>
      `a watch at ${server.name} gets neither ${what} nor an error, after ${evictions()} evictions`;
    healed.runUntil(
      "Watches",
      MAX_PAUSE_US + CONVERGENCE_TIMEOUT_US,
      () => isDelivered() || evictions() > MAX_EVICTIONS,
      describeSilence,
    );
    check("Watches", isDelivered(), describeSilence);
  };
  waitForWatches("its first response");

  cluster.spaceLimits.maxIndexBytes = machine.store.memoryBytes * random.pick([1, 1.1, 1.3]);
  server.taskTurnUs = random.pick([null, 500, MAX_TASK_TURN_US]);
  for (const { call } of connections)
    if (random.chance(PAUSE_CHANCE)) call.pauseReading(random.int(1, MAX_PAUSE_US));
  const operation = { kind: "delete", range: prefixKeyRange(KEY_PREFIX), wantsFormer: false } as const;
  healed.runUntilExecuted({ kind: "operation", operation });
  const { revision } = cluster.checks.stateMachineChecker.model;
  healed.runAtMost(
    MAX_PAUSE_US,
    () => machine.store.compactedRevision >= revision || isDelivered(),
    "a paused watch still pins the deletion",
  );
  if (random.chance(LOWER_LIMIT_CHANCE)) {
    healed.runFor(MAX_TASK_TURN_US);
    cluster.spaceLimits.maxIndexBytes /= 2;
  }
  // An evicted watch races with the freeing of its revision. Let the run decide which of them is faster.
  healed.runAtMost(MAX_PAUSE_US, () => evictions() > 0 || isDelivered(), "no watch was evicted yet");
  server.taskTurnUs = random.pick(TASK_TURNS_US);
  waitForWatches("the deletion");

  for (const { call } of connections) call.close();
  server.taskTurnUs = null;
  cluster.spaceLimits.maxIndexBytes = null;
  healed.runUntilConverged("after the index was full");
}
