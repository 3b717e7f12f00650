/**
 * Clients of the Lock and Election services. Each contender has a key under one prefix, and the oldest key holds the
 * lock or leads. Every response is checked against the model's oldest key at the response's revision.
 */
import type { LeaseId, Revision } from "../../../engine/kv/key-version.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { describeKeyValue, type KeyValue } from "../../model/key-history.ts";
import type { StoreModel } from "../../model/store-model.ts";
import type { DirectToServerClient } from "./direct-client.ts";
import { EtcdCall, errorMessageUnlessFaultInduced } from "./etcd-call.ts";
import {
  ProtoFields,
  parseResponseHeader,
  parseKeyValueFields,
  nestedField,
  etcdRequest,
  type SimEtcdRequest,
} from "./etcd-messages.ts";
import { grantWithAutoId } from "./leaseholder.ts";

const LOCK_NAME = "queue";
const LOCK_LEASE_TTL_SECONDS = 2;
const MAX_THINK_TIME_US = 300_000;
/** The probability that a client never releases the lock, so that its lease must expire. */
const ABANDON_LOCK_CHANCE = 0.1;
const MAX_TIME_OBSERVING_ELECTION_US = 2_000_000;

const LOCK_SERVICE = "v3lockpb.Lock";
const ELECTION_SERVICE = "v3electionpb.Election";

export async function runLockContender(client: DirectToServerClient): Promise<void> {
  const { random, settings } = client.cluster;
  while (await client.sleep(random.int(1, MAX_THINK_TIME_US))) {
    const lease = await grantWithAutoId(client, LOCK_LEASE_TTL_SECONDS * settings.leaseSpeed);
    if (random.chance(0.3)) observeElection(client);
    if (lease === null) continue;
    if (random.chance(0.5)) await campaign(client, lease);
    else {
      const key = await lock(client, lease);
      if (key !== null && (await holdThenDecideWhetherToUnlock(client))) await unlock(client, key);
    }
  }
}

/** Acquires the lock, and resolves to the key that holds it. Resolves to null if the call fails or times out. */
export async function lock(client: DirectToServerClient, lease: LeaseId): Promise<string | null> {
  const response = await callWithLease(
    client,
    etcdRequest(`${LOCK_SERVICE}/Lock`, [1, LOCK_NAME], [2, lease]),
    lease,
  );
  return response === null ? null : checkLockOwnership(client, response, response.byteStringField(2), lease);
}

export function unlock(client: DirectToServerClient, key: string): Promise<void> {
  return releaseLockAndCheckKeyDeleted(client, etcdRequest(`${LOCK_SERVICE}/Unlock`, [1, key]), key);
}

async function campaign(client: DirectToServerClient, lease: LeaseId): Promise<void> {
  const { history } = referenceModel(client);
  const response = await callWithLease(
    client,
    etcdRequest(`${ELECTION_SERVICE}/Campaign`, [1, LOCK_NAME], [2, lease], [3, "first"]),
    lease,
  );
  if (response === null) return queryElectionLeader(client);
  const [told] = response.repeatedMessageField(2);
  const key = checkLockOwnership(client, response, told?.byteStringField(2) ?? "", lease);
  // Copy the revision and lease of the LeaderKey from the Campaign response. This tests that response, because Proclaim
  // and Resign fail if the revision is wrong.
  const leader = nestedField(
    1,
    [1, LOCK_NAME],
    [2, key],
    [3, told?.integerField(3) ?? 0],
    [4, told?.bigIntegerField(4) ?? 0],
  );
  const proclaiming = callWithLease(
    client,
    etcdRequest(`${ELECTION_SERVICE}/Proclaim`, leader, [2, "second"]),
    lease,
  );
  const [proclaimed] = await Promise.all([proclaiming, queryElectionLeader(client)]);
  const pair = proclaimed && history.versionAt(key, parseResponseHeader(proclaimed).revision);
  check("Locks", proclaimed === null || (pair?.value === "second" && pair.lease === lease), () => {
    return `a proclamation is acknowledged, and its key is ${describeKeyValue(pair)}`;
  });
  if (await holdThenDecideWhetherToUnlock(client))
    await releaseLockAndCheckKeyDeleted(client, etcdRequest(`${ELECTION_SERVICE}/Resign`, leader), key);
}

/** Holds the lock for a random time, and resolves to whether the client should release it. */
async function holdThenDecideWhetherToUnlock(client: DirectToServerClient): Promise<boolean> {
  const { random } = client.cluster;
  return (await client.sleep(random.int(1, MAX_THINK_TIME_US))) && !random.chance(ABANDON_LOCK_CHANCE);
}

/**
 * Makes a Lock or Election call, and resolves to null if it fails. Checks that any error is explained by an injected
 * fault or by the expiry of `lease`.
 */
async function callWithLease(
  client: DirectToServerClient,
  asked: SimEtcdRequest,
  lease: LeaseId,
): Promise<ProtoFields | null> {
  const answer = await client.call(asked, { lease });
  if (!(answer instanceof GrpcError)) return answer;
  check(
    "Locks",
    errorMessageUnlessFaultInduced(answer) === null || !referenceModel(client).leases.has(lease),
    () => {
      return `${asked.method} gets "${answer.message}" while its lease ${lease} exists`;
    },
  );
  return null;
}

async function releaseLockAndCheckKeyDeleted(
  client: DirectToServerClient,
  asked: SimEtcdRequest,
  key: string,
): Promise<void> {
  const answer = await client.call(asked, { key });
  if (!(answer instanceof ProtoFields)) return;
  const pair = referenceModel(client).history.versionAt(key, parseResponseHeader(answer).revision);
  check(
    "Locks",
    pair === null,
    () => `${asked.method} is acknowledged, and leaves ${describeKeyValue(pair)}`,
  );
}

/** Checks that `key`, which has won the lock or election, really was the oldest key under the lock's prefix. Returns `key`. */
function checkLockOwnership(
  client: DirectToServerClient,
  response: ProtoFields,
  key: string,
  lease: LeaseId,
): string {
  // As in etcd, the header of a Campaign response has the revision at which the call began, not the revision at which
  // the caller won. So it suffices that `key` was the oldest key in at least one revision since the call began.
  const oldest = lockOwnersBetween(
    client,
    parseResponseHeader(response).revision,
    referenceModel(client).revision,
  );
  check(
    "Locks",
    oldest.some((pair) => pair?.key === key && pair.lease === lease),
    () => {
      return `${key} with lease ${lease} gets its turn, and the oldest key is ${describeKeyValue(oldest.at(-1) ?? null)}`;
    },
  );
  return key;
}

export async function queryElectionLeader(client: DirectToServerClient): Promise<void> {
  const model = referenceModel(client);
  const first = model.revision;
  const answer = await client.call(etcdRequest(`${ELECTION_SERVICE}/Leader`, [1, LOCK_NAME]), {});
  if (answer instanceof ProtoFields) return checkElectionLeader(client, answer, first);
  if (answer === null || errorMessageUnlessFaultInduced(answer) === null) return;
  check("Locks", lockOwnersBetween(client, first, model.revision).includes(null), () => {
    return `"${answer.message}", although there has been a leader since revision ${first}`;
  });
}

/**
 * Checks that an Observe stream reports every change of the election's leader, or of the leader's value, exactly once.
 * The stream may skip changes whose revisions have been compacted.
 */
function observeElection(client: DirectToServerClient): void {
  const { cluster } = client;
  const model = referenceModel(client);
  let known: Revision | null = null;
  const first = model.revision;
  const receive = (response: ProtoFields): void => {
    const { revision } = parseResponseHeader(response);
    checkElectionLeader(client, response, known ?? first);
    const leaders = new Set(
      lockOwnersBetween(client, known ?? revision, revision).filter((pair) => pair !== null),
    );
    check(
      "Locks",
      known === null || leaders.size === 2 || (leaders.size > 2 && known < model.compactedRevision),
      () => {
        return `an observer is told of revision ${known} and then of ${revision}, which span ${leaders.size} leaders and values`;
      },
    );
    known = revision;
  };
  const options = {
    isUnary: false,
    onResponse: receive,
    onError: () => {},
  };
  const call = new EtcdCall(
    cluster,
    client.pickEndpoint(),
    etcdRequest(`${ELECTION_SERVICE}/Observe`, [1, LOCK_NAME]),
    options,
  );
  cluster.timeline.schedule(cluster.random.int(1, MAX_TIME_OBSERVING_ELECTION_US), () => call.close());
}

function checkElectionLeader(client: DirectToServerClient, response: ProtoFields, first: Revision): void {
  const revision = Math.max(first, parseResponseHeader(response).revision);
  const found = describeKeyValue(response.repeatedMessageField(2).map(parseKeyValueFields)[0] ?? null);
  const expected = describeKeyValue(lockOwnerAt(client, revision));
  check(
    "Locks",
    found === expected,
    () => `the leader at revision ${revision} is said to be ${found}, not ${expected}`,
  );
}

function lockOwnerAt(client: DirectToServerClient, revision: Revision): KeyValue | null {
  const queue = referenceModel(client).history.keyValuesInRangeAt(
    { start: `${LOCK_NAME}/`, end: `${LOCK_NAME}0` },
    revision,
  );
  return queue.toSorted((a, b) => a.createRevision - b.createRevision)[0] ?? null;
}

function lockOwnersBetween(
  client: DirectToServerClient,
  first: Revision,
  last: Revision,
): readonly (KeyValue | null)[] {
  return Array.from({ length: last - first + 1 }, (_, n) => lockOwnerAt(client, first + n));
}

function referenceModel({ cluster }: DirectToServerClient): StoreModel {
  return cluster.checks.stateMachineChecker.model;
}
