import type { DirectToServerClient } from "./direct-client.ts";
import { sendAndCheckOperation, sendAndCheckRead, sendAndCheckWrite } from "./checked-calls.ts";
import { operationRequest } from "./operation-messages.ts";
import { NO_REVISION_FILTERS, RandomOperations } from "./random-operations.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { rangeOperationWithDefaults } from "../../../net/requests/request-format.ts";

const MAX_THINK_TIME_US = 300_000;
/**
 * The client sends a write and several reads concurrently, each after a random delay of at most this length. Most
 * delays are much shorter, so the reads often arrive while the write is being applied.
 */
const MAX_CALL_START_JITTER_US = 30_000;
const COMPACTION_CHANCE = 0.1;

/** Sends random writes with concurrent reads and compactions. Each response must reflect a single revision (rules G8, G9). */
export async function runRangeWorkload(client: DirectToServerClient): Promise<void> {
  const { random } = client.cluster;
  const operations = new RandomOperations(client.cluster);
  const soon = async (call: () => Promise<unknown>): Promise<void> => {
    if (await client.sleep(random.intSkewedToMin(1, MAX_CALL_START_JITTER_US))) await call();
  };
  while (await client.sleep(random.int(1, MAX_THINK_TIME_US))) {
    const compacts = random.chance(COMPACTION_CHANCE);
    // Pair a compaction with a slow scan, so that garbage collection relocates values while the scan reads them.
    const change = compacts
      ? () => sendAndCheckOperation(client, operations.txnWithManyRangeComparisons(random.int(1, 4)))
      : () => sendRandomWrite(client, operations);
    await Promise.all([
      compacts && sendAndCheckWrite(client, { kind: "compact", revision: operations.randomRevision() }),
      soon(change),
      soon(() => sendRandomRead(client, operations)),
      soon(() => sendRandomRead(client, operations)),
    ]);
  }
}

/** Rewrites many keys at once while it streams all of them. That makes long watch responses, and reads of several pages. */
export async function runBulkWorkload(client: DirectToServerClient): Promise<void> {
  const operations = new RandomOperations(client.cluster);
  const all = rangeOperationWithDefaults(prefixKeyRange("r/"));
  while (await client.sleep(client.cluster.random.int(1, MAX_THINK_TIME_US))) {
    await Promise.all([
      sendAndCheckOperation(client, operations.randomBulkPutTxn(0.5)),
      client.cluster.random.chance(0.3) &&
        sendAndCheckRead(client, all, { ...operationRequest(all), method: "KV/RangeStream" }),
    ]);
  }
}

export function sendRandomWrite(client: DirectToServerClient, operations: RandomOperations): Promise<void> {
  const draw = client.cluster.random.pick([
    () => operations.randomBulkPutTxn(0.4),
    () => operations.randomPut(),
    () => operations.randomDelete(),
    () => operations.randomTxn(true),
    () => operations.randomTxn(true),
  ]);
  return sendAndCheckOperation(client, draw());
}

export function sendRandomRead(client: DirectToServerClient, operations: RandomOperations): Promise<void> {
  const { random } = client.cluster;
  if (random.chance(0.4)) return sendAndCheckOperation(client, operations.randomTxn(false));
  if (random.chance(0.7)) return sendAndCheckOperation(client, operations.randomRangeRead());
  const streamed = { ...operations.randomRangeRead(), ...NO_REVISION_FILTERS, order: "none" } as const;
  return sendAndCheckRead(client, streamed, { ...operationRequest(streamed), method: "KV/RangeStream" });
}
