/**
 * Clients of the Lock and Election services. Each contender has a key under one prefix, and the oldest key holds the
 * lock or leads. Every response is checked against the model's oldest key at the response's revision.
 */
import type { LeaseId, Revision } from "../../../engine/kv/key-version.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { describeKeyValue, type KeyValue } from "../../model/key-history.ts";
import type { StoreModel } from "../../model/store-model.ts";
import type { DirectClient } from "./direct-client.ts";
import { EtcdCall, refusalOf } from "./etcd-call.ts";
import {
  ProtoFields,
  headerOf,
  keyValueOf,
  nestedField,
  request,
  type SimEtcdRequest,
} from "./etcd-messages.ts";
import { grantWithAutoId } from "./leaseholder.ts";

const NAME = "queue";
const TTL_SECONDS = 2;
const MAX_PAUSE_US = 300_000;
/** The probability that a client never releases the lock, so that its lease must expire. */
const ABANDON_CHANCE = 0.1;
const MAX_OBSERVING_US = 2_000_000;

const LOCK = "v3lockpb.Lock";
const ELECTION = "v3electionpb.Election";

export async function contend(client: DirectClient): Promise<void> {
  const { random, settings } = client.cluster;
  while (await client.sleep(random.int(1, MAX_PAUSE_US))) {
    const lease = await grantWithAutoId(client, TTL_SECONDS * settings.leaseSpeed);
    if (random.chance(0.3)) observe(client);
    if (lease === null) continue;
    if (random.chance(0.5)) await campaign(client, lease);
    else {
      const key = await lock(client, lease);
      if (key !== null && (await holdLock(client))) await unlock(client, key);
    }
  }
}

/** Resolves to the client's key; null if it has not got the lock. */
export async function lock(client: DirectClient, lease: LeaseId): Promise<string | null> {
  const response = await callWithLease(client, request(`${LOCK}/Lock`, [1, NAME], [2, lease]), lease);
  return response === null ? null : checkOwnership(client, response, response.bytes(2), lease);
}

export function unlock(client: DirectClient, key: string): Promise<void> {
  return releaseOwnership(client, request(`${LOCK}/Unlock`, [1, key]), key);
}

async function campaign(client: DirectClient, lease: LeaseId): Promise<void> {
  const { history } = modelOf(client);
  const response = await callWithLease(
    client,
    request(`${ELECTION}/Campaign`, [1, NAME], [2, lease], [3, "first"]),
    lease,
  );
  if (response === null) return askForLeader(client);
  const [told] = response.messages(2);
  const key = checkOwnership(client, response, told?.bytes(2) ?? "", lease);
  // Build the LeaderKey from the Campaign response. Proclaim and Resign then succeed only if the server returned the
  // right revision.
  const leader = nestedField(
    1,
    [1, NAME],
    [2, key],
    [3, told?.integer(3) ?? 0],
    [4, told?.bigInteger(4) ?? 0],
  );
  const proclaiming = callWithLease(client, request(`${ELECTION}/Proclaim`, leader, [2, "second"]), lease);
  const [proclaimed] = await Promise.all([proclaiming, askForLeader(client)]);
  const pair = proclaimed && history.at(key, headerOf(proclaimed).revision);
  check("Locks", proclaimed === null || (pair?.value === "second" && pair.lease === lease), () => {
    return `a proclamation is acknowledged, and its key is ${describeKeyValue(pair)}`;
  });
  if (await holdLock(client)) await releaseOwnership(client, request(`${ELECTION}/Resign`, leader), key);
}

/** Holds the lock for a random time, and resolves to whether the client should release it. */
async function holdLock(client: DirectClient): Promise<boolean> {
  const { random } = client.cluster;
  return (await client.sleep(random.int(1, MAX_PAUSE_US))) && !random.chance(ABANDON_CHANCE);
}

/**
 * Makes a Lock or Election call, and resolves to the response or null. Apart from injected faults, an error is allowed
 * only if the lease has ended.
 */
async function callWithLease(
  client: DirectClient,
  asked: SimEtcdRequest,
  lease: LeaseId,
): Promise<ProtoFields | null> {
  const answer = await client.call(asked, { lease });
  if (!(answer instanceof GrpcError)) return answer;
  check("Locks", refusalOf(answer) === null || !modelOf(client).leases.has(lease), () => {
    return `${asked.method} gets "${answer.message}" while its lease ${lease} exists`;
  });
  return null;
}

async function releaseOwnership(client: DirectClient, asked: SimEtcdRequest, key: string): Promise<void> {
  const answer = await client.call(asked, { key });
  if (!(answer instanceof ProtoFields)) return;
  const pair = modelOf(client).history.at(key, headerOf(answer).revision);
  check(
    "Locks",
    pair === null,
    () => `${asked.method} is acknowledged, and leaves ${describeKeyValue(pair)}`,
  );
}

/** Checks that `key` was the oldest contender when it won, and returns it. */
function checkOwnership(client: DirectClient, response: ProtoFields, key: string, lease: LeaseId): string {
  // Accept any revision from the response header's onwards. As in etcd, a Campaign response carries the revision at
  // which the call began, not the one at which it won.
  const oldest = oldestBetween(client, headerOf(response).revision, modelOf(client).revision);
  check(
    "Locks",
    oldest.some((pair) => pair?.key === key && pair.lease === lease),
    () => {
      return `${key} with lease ${lease} gets its turn, and the oldest key is ${describeKeyValue(oldest.at(-1) ?? null)}`;
    },
  );
  return key;
}

export async function askForLeader(client: DirectClient): Promise<void> {
  const model = modelOf(client);
  const first = model.revision;
  const answer = await client.call(request(`${ELECTION}/Leader`, [1, NAME]), {});
  if (answer instanceof ProtoFields) return checkLeader(client, answer, first);
  if (answer === null || refusalOf(answer) === null) return;
  check("Locks", oldestBetween(client, first, model.revision).includes(null), () => {
    return `"${answer.message}", although there has been a leader since revision ${first}`;
  });
}

/** Checks that an Observe stream reports each leader and value exactly once, unless compaction has removed them. */
function observe(client: DirectClient): void {
  const { cluster } = client;
  const model = modelOf(client);
  let known: Revision | null = null;
  const first = model.revision;
  const receive = (response: ProtoFields): void => {
    const { revision } = headerOf(response);
    checkLeader(client, response, known ?? first);
    const leaders = new Set(
      oldestBetween(client, known ?? revision, revision).filter((pair) => pair !== null),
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
    onSent: (response: ProtoFields) => () => receive(response),
    onError: () => {},
  };
  const call = new EtcdCall(cluster, client.pickServer(), request(`${ELECTION}/Observe`, [1, NAME]), options);
  cluster.timeline.schedule(cluster.random.int(1, MAX_OBSERVING_US), () => call.close());
}

function checkLeader(client: DirectClient, response: ProtoFields, first: Revision): void {
  const revision = Math.max(first, headerOf(response).revision);
  const found = describeKeyValue(response.messages(2).map(keyValueOf)[0] ?? null);
  const expected = describeKeyValue(oldestAt(client, revision));
  check(
    "Locks",
    found === expected,
    () => `the leader at revision ${revision} is said to be ${found}, not ${expected}`,
  );
}

function oldestAt(client: DirectClient, revision: Revision): KeyValue | null {
  const queue = modelOf(client).history.rangeAt({ start: `${NAME}/`, end: `${NAME}0` }, revision);
  return queue.toSorted((a, b) => a.createRevision - b.createRevision)[0] ?? null;
}

function oldestBetween(client: DirectClient, first: Revision, last: Revision): readonly (KeyValue | null)[] {
  return Array.from({ length: last - first + 1 }, (_, n) => oldestAt(client, first + n));
}

function modelOf({ cluster }: DirectClient): StoreModel {
  return cluster.checks.stateMachine.model;
}
