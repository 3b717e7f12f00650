import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { unconditionalTxn } from "../../../engine/kv/txn/transaction.ts";
import { plainPut } from "../../model/store-model.ts";
import { WatchConnection, type ClientWatch } from "../../world/clients/watch-connection.ts";
import { RANGE_WORKLOAD_KEYS } from "../../world/clients/random-operations.ts";
import { range } from "../../world/cluster.ts";
import { CONVERGENCE_TIMEOUT_US, executeAt, type HealedCluster } from "../healed-cluster.ts";
import { FAULT_DURATION_US } from "./durations.ts";

const KEYS = RANGE_WORKLOAD_KEYS.slice(0, 10);
/** The events of all keys exceed the largest fragment of a simulated member. */
const VALUE_BYTES = 400;
const NARROW_BUFFER_BYTES = 300;

/**
 * Kills the leader while it sends one revision in fragments to a frontend. The frontend resumes the watches at the next
 * leader. Its client checks that no event is lost or repeated, and that nothing comes between two fragments.
 */
export function killLeaderBetweenFragments(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { cluster } = healed;
  const { random, recordTraceEvent } = cluster;
  const { server, node } = picked.leader;
  const frontend = random.pick(cluster.frontends);
  healed.beginPhase(`server ${server.id}, the leader, is killed between two fragments of a watch`);
  const newWatch = (): ClientWatch => ({
    options: {
      range: prefixKeyRange("r/"),
      wantsPuts: true,
      wantsDeletions: true,
      wantsFormer: random.chance(0.5),
      wantsProgress: false,
      mayBeSplit: true,
    },
    eventChecker: null,
  });
  const watches = [newWatch(), ...range(random.int(0, 2)).map(newWatch)] as const;
  const connection = new WatchConnection(cluster, frontend, watches[0], (what, detail) =>
    recordTraceEvent({ subject: "watcher of fragments", what, detail }),
  );
  for (const watch of watches.slice(1)) connection.add(watch);
  healed.runUntil(
    "Watches",
    CONVERGENCE_TIMEOUT_US,
    () => watches.every(({ eventChecker }) => eventChecker !== null),
    () => `${frontend.name} does not create a watch`,
  );

  // With a wide buffer, all fragments would have left before the first one arrives.
  for (const socket of server.process.sockets)
    if (socket.peer.process.host === frontend.host) socket.bufferBytes = NARROW_BUFFER_BYTES;
  const puts = KEYS.map((key) =>
    plainPut({ key, value: `${key} at ${cluster.timeline.nowUs}`.padEnd(VALUE_BYTES) }),
  );
  void executeAt(node, { kind: "operation", operation: unconditionalTxn(puts) });
  const minEvents = random.int(1, KEYS.length / 2);
  healed.runAtMost(
    2 * FAULT_DURATION_US,
    () => connection.bufferedEventCount >= minEvents,
    "the leader is killed before or after the fragments",
  );
  if (connection.bufferedEventCount > 0) cluster.faultCounter.increment("killedInFragments");
  server.kill();
  healed.runFor(FAULT_DURATION_US);
  server.start();
  healed.runUntilConverged(`after server ${server.id} was killed between two fragments`);
  // A later event shows whether the end of the revision was lost.
  healed.runUntilExecuted({ kind: "operation", operation: unconditionalTxn(puts.slice(0, 1)) });
  healed.runUntil(
    "Watches",
    CONVERGENCE_TIMEOUT_US,
    () => watches.every(({ eventChecker }) => eventChecker?.hasReceivedAllEvents),
    () => `a watch at ${frontend.name} misses events after the leader was killed between two fragments`,
  );
  connection.call.close();
  healed.runUntilConverged("after the fragments");
}
