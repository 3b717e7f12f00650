import type { Revision } from "../../../engine/kv/key-version.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { COMPACTED_MESSAGE, FUTURE_REVISION_MESSAGE } from "../../model/evaluation.ts";
import { etcdHashKv } from "../../model/key-hash.ts";
import type { DirectToServerClient } from "./direct-client.ts";
import { errorMessageUnlessFaultInduced } from "./etcd-call.ts";
import { parseResponseHeader, etcdRequest } from "./etcd-messages.ts";
import { sendAndCheckOperation, sendAndCheckWrite } from "./checked-calls.ts";
import { RandomOperations } from "./random-operations.ts";
import { checkBackupLogFeed } from "./feed-reader.ts";
import { queryHistoryOrPrefixSizes } from "./history-calls.ts";

const MAX_THINK_TIME_US = 200_000;
const COMPACTION_CHANCE = 0.1;
const HASH_KV_CHANCE = 0.1;

/** Runs a client that reads old revisions, key history and the log. Occasionally it compacts, or calls HashKV. */
export async function runHistoryReader(client: DirectToServerClient): Promise<void> {
  const { random } = client.cluster;
  const operations = new RandomOperations(client.cluster);
  while (await client.sleep(random.int(1, MAX_THINK_TIME_US))) {
    checkBackupLogFeed(client);
    queryHistoryOrPrefixSizes(client).catch(client.cluster.fail);
    const revision = operations.randomRevision();
    if (random.chance(COMPACTION_CHANCE)) await sendAndCheckWrite(client, { kind: "compact", revision });
    else if (random.chance(HASH_KV_CHANCE)) await checkHashKv(client, random.pick([0, revision]));
    else await sendAndCheckOperation(client, { ...operations.randomRangeRead(), revision });
  }
}

/**
 * Calls HashKV for revision `wanted`, and checks the hash against the reference model. A `wanted` of 0 selects the
 * server's current revision, which may be behind the model's.
 */
async function checkHashKv(client: DirectToServerClient, wanted: Revision): Promise<void> {
  const { model } = client.cluster.checks.stateMachineChecker;
  const answer = await client.call(etcdRequest("Maintenance/HashKV", [1, wanted]), { wanted });
  if (answer === null) return;
  if (answer instanceof GrpcError) {
    const possible = [
      null,
      wanted > 1 && FUTURE_REVISION_MESSAGE,
      wanted > 0 && wanted < model.compactedRevision && COMPACTED_MESSAGE,
    ];
    return check(
      "Equal hashes",
      possible.includes(errorMessageUnlessFaultInduced(answer)),
      () => `HashKV of ${wanted}: ${answer.message}`,
    );
  }
  const [found, compacted, revision] = [
    answer.integerField(2),
    Math.max(0, answer.integerField(3)),
    answer.integerField(4),
  ];
  const { history } = model;
  const isReadable =
    revision === (wanted || revision) &&
    compacted <= revision &&
    revision <= parseResponseHeader(answer).revision;
  const isRight = found === etcdHashKv(history, revision, compacted);
  check("Equal hashes", isReadable && isRight, () => {
    return `HashKV of ${wanted} gets ${found} for revision ${revision}, compacted at ${compacted}, which is not the model's number`;
  });
}
