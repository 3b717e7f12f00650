import { prefixKeyRange } from "../../engine/kv/key-range.ts";
import { DEFAULT_STORE_TUNING } from "../../engine/kv/store/tuning.ts";
import { unconditionalTxn } from "../../engine/kv/txn/transaction.ts";
import { ELECTION_TIMEOUT_US } from "../checks/raft/timeouts.ts";
import { check } from "../checks/violation.ts";
import { DirectToServerClient } from "../world/clients/direct-client.ts";
import { sendAndCheckOperation } from "../world/clients/checked-calls.ts";
import { RANGE_WORKLOAD_KEYS, RandomOperations } from "../world/clients/random-operations.ts";
import { CONVERGENCE_TIMEOUT_US, leadsTerm, type HealedCluster } from "./healed-cluster.ts";
import { rangeOperationWithDefaults } from "../../net/requests/request-format.ts";

/**
 * The latency of one disk read. It must be low enough that a correct leader still sends its heartbeats in time. A
 * follower's earliest timeout comes 50 ms after a heartbeat is due. The heartbeat can take seven turns of the event
 * loop to reach its socket, two of them in the simulated transport, and a turn has three reads.
 */
const DISK_READ_LATENCY_US = 2000;
/** How many times the transaction reads all keys, so that it lasts several election timeouts. */
const RANGE_READS_PER_TXN = 18;
/**
 * The size of a segment's write buffers. No two values fit into one, so each value leaves memory at once, and needs its
 * own disk read.
 */
const TINY_SEGMENT_CHUNK_BYTES = 8;

/**
 * Makes the leader's disk reads slow. In odd terms it cannot tell which values are cached, so each read blocks it. The
 * leader must answer a large read without losing leadership (rule E14).
 */
export function slowDownLeaderDiskReads(healed: HealedCluster): void {
  const { cluster } = healed;
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { server, node } = picked.leader;
  if (server.state.kind !== "running") return;
  const { process: clock, machine } = server.state;
  const { segments } = machine.store;
  const { tuning } = segments;
  const what = `each read from the disk of server ${server.id}, the leader, takes ${DISK_READ_LATENCY_US / 1000} ms`;
  healed.beginPhase(`${what}: it must stay the leader`);
  const { stepKeys } = DEFAULT_STORE_TUNING;
  segments.tuning = { ...tuning, chunkBytes: TINY_SEGMENT_CHUNK_BYTES, stepKeys, nowMs: () => clock.nowMs() };
  for (const segment of segments.all()) segment.values.closeChunk();
  const operations = new RandomOperations(cluster);
  const puts = RANGE_WORKLOAD_KEYS.map((key) => operations.randomPut(key, 0));
  const fill = unconditionalTxn(puts);
  healed.runUntilExecuted({ kind: "operation", operation: fill }, picked.leader);
  healed.runUntilConverged("after the keys for slow reads were written");

  const { currentTerm } = node.status();
  const leads = (): boolean => leadsTerm(node, currentTerm);
  if (leads()) {
    const allowedUs =
      CONVERGENCE_TIMEOUT_US + 2 * RANGE_READS_PER_TXN * RANGE_WORKLOAD_KEYS.length * DISK_READ_LATENCY_US;
    const client = new DirectToServerClient("reader of a slow disk", cluster, [server], 2 * allowedUs);
    const ranges = Array.from({ length: RANGE_READS_PER_TXN }, () =>
      rangeOperationWithDefaults(prefixKeyRange("r/")),
    );
    server.disk.slowReads.revealsCache = currentTerm % 2 === 0;
    server.disk.slowReads.latencyUs = DISK_READ_LATENCY_US;
    sendAndCheckOperation(client, { ...fill, success: ranges }).catch(cluster.fail);
    const isAnswered = healed.runAtMost(
      allowedUs,
      () => client.isIdle,
      "the read is not answered, which fails the run once the leader's term is checked",
    );
    server.disk.slowReads.latencyUs = 0;
    healed.runUntil(
      "Convergence",
      CONVERGENCE_TIMEOUT_US,
      () => !clock.isEventLoopBlocked,
      () => `${what}, and it stays blocked when they are fast again`,
    );
    healed.runFor(ELECTION_TIMEOUT_US);
    check("Stable leader", leads(), () => `${what}, and it has lost its term: ${healed.describe()}`);
    check("Pending requests are answered", isAnswered, () => `${what}, and a long read gets no answer`);
  }
  segments.tuning = tuning;
  healed.runUntilConverged("after the slow disk");
}
