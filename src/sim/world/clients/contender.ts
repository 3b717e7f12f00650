/**
 * Clients of the Lock and Election services. Each contender has a key under one prefix, and the oldest key holds the
 * lock or leads. Every response is checked against the model's oldest key at the response's revision.
 */
import { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { LeaseId, Revision } from "../../../engine/kv/key-version.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { describeKeyValue, type KeyValue } from "../../model/key-history.ts";
import type { StoreModel } from "../../model/store-model.ts";
import type { DirectToServerClient } from "./direct-client.ts";
import {
  EtcdCall,
  errorMessageUnlessFaultInduced,
  type SimEndpoint,
  type SingleCallOptions,
} from "./etcd-call.ts";
import {
  parseResponseHeader,
  parseKeyValueFields,
  nestedField,
  etcdRequest,
  leaseRevokeRequest,
  type SimEtcdRequest,
} from "./etcd-messages.ts";
import { grantWithAutoId } from "./leases/leaseholder.ts";
import type { SentCall } from "../../checks/availability.ts";
import { SimServer } from "../server.ts";

const LOCK_NAME = "queue";
const LOCK_QUEUE = { start: `${LOCK_NAME}/`, end: `${LOCK_NAME}0` };
const LOCK_LEASE_TTL_SECONDS = 6;
/** How long a client waits for the lock at most, in one call and in all its attempts. */
const MAX_PATIENCE_US = 2_000_000;
const MAX_HOLD_TIME_US = 1_500_000;
const MAX_ATTEMPTS_PER_LEASE = 8;
/** How long a cancellation takes to reach the member of a healthy cluster, also through a frontend. */
const CANCELLATION_LATENCY_US = 20_000;
/** How long a healthy cluster may take to remove the key of a failed call. It covers a failover. */
const KEY_REMOVAL_TIMEOUT_US = 2_000_000;
const MAX_THINK_TIME_US = 300_000;
/** The probability that a client lets its lease expire, with any key that it has left. */
const ABANDON_LEASE_CHANCE = 0.02;
const MAX_TIME_OBSERVING_ELECTION_US = 2_000_000;

const LOCK_SERVICE = "v3lockpb.Lock";
const ELECTION_SERVICE = "v3electionpb.Election";

/** One call of Lock or Campaign that has not got the lock. */
interface FailedAttempt extends SentCall {
  readonly revisionAtStart: Revision;
  /** The store's revision shortly after the client gave up. A server may have granted the lock until then. */
  readonly revisionAtEnd: Promise<Revision>;
}

export async function runLockContender(client: DirectToServerClient): Promise<void> {
  const { random, settings } = client.cluster;
  while (await client.sleep(random.int(1, MAX_THINK_TIME_US))) {
    const lease = await grantWithAutoId(client, LOCK_LEASE_TTL_SECONDS * settings.leaseSpeed);
    if (random.chance(0.3)) observeElection(client);
    if (lease === null) continue;
    await contend(client, lease);
    if (!random.chance(ABANDON_LEASE_CHANCE)) await client.call(leaseRevokeRequest(lease), { lease });
  }
}

/** Tries to get the lock a few times with one lease, with deadlines and cancellations, as programs do. */
async function contend(client: DirectToServerClient, lease: LeaseId): Promise<void> {
  const { random, timeline } = client.cluster;
  const model = referenceModel(client);
  const isElection = random.chance(0.5);
  const failed: FailedAttempt[] = [];
  const endUs = timeline.nowUs + random.int(1, MAX_PATIENCE_US);
  for (let left = random.int(1, MAX_ATTEMPTS_PER_LEASE); left > 0 && timeline.nowUs < endUs; left--) {
    const attempt = {
      endpoint: client.pickEndpoint(),
      sentAtUs: timeline.nowUs,
      revisionAtStart: model.revision,
    };
    const response = await callWithLease(
      client,
      acquireRequest(lease, isElection),
      lease,
      attempt.endpoint,
      randomPatience(client),
    );
    if (response !== null) return isElection ? lead(client, response, lease) : hold(client, response, lease);
    failed.push({
      ...attempt,
      revisionAtEnd: client.sleep(CANCELLATION_LATENCY_US).then(() => model.revision),
    });
    if (!(await client.sleep(random.pick([0, 0, 5000])))) break;
  }
  await checkNoKeyIsLeft(client, lease, failed);
}

function acquireRequest(lease: LeaseId, isElection: boolean): SimEtcdRequest {
  return isElection
    ? etcdRequest(`${ELECTION_SERVICE}/Campaign`, [1, LOCK_NAME], [2, lease], [3, "first"])
    : etcdRequest(`${LOCK_SERVICE}/Lock`, [1, LOCK_NAME], [2, lease]);
}

function randomPatience({ cluster: { random } }: DirectToServerClient): SingleCallOptions {
  const timeoutUs = random.pick([random.intSkewedToMin(500, 50_000), 100_000, MAX_PATIENCE_US]);
  return { timeoutUs, cancels: random.chance(0.5) };
}

/**
 * Checks that failed calls leave no key in the queue of a healthy cluster. A key may stay if its server has crashed. It
 * may also stay if it was first when the client gave up, because a server may have reported the lock to nobody.
 */
async function checkNoKeyIsLeft(
  client: DirectToServerClient,
  lease: LeaseId,
  failed: readonly FailedAttempt[],
): Promise<void> {
  const { timeline, checks } = client.cluster;
  const model = referenceModel(client);
  const [first, last] = [failed[0], failed.at(-1)];
  if (first === undefined || last === undefined) return;
  const ownKey = (): KeyValue | undefined =>
    model.history.keyValuesInRangeAt(LOCK_QUEUE, model.revision).find((pair) => pair.lease === lease);
  for (const endUs = timeline.nowUs + KEY_REMOVAL_TIMEOUT_US; ; await client.sleep(CANCELLATION_LATENCY_US)) {
    const [key, disturbances] = [ownKey(), checks.availabilityChecker.disturbancesSince(first.sentAtUs)];
    if (key === undefined || disturbances === null) return;
    if (
      disturbances.some(
        ({ target, isCrash }) => isCrash && failed.some(({ endpoint }) => endpoint === target),
      )
    )
      return;
    // Only the call that has created a key removes it once it is first. A frontend's retry is another call.
    const isByCreator =
      key.createRevision > last.revisionAtStart &&
      (last.endpoint instanceof SimServer || disturbances.length === 0);
    const revision = isByCreator || disturbances.length === 0 ? await last.revisionAtEnd : model.revision;
    if (lockOwnerAt(client, revision)?.key === key.key) return;
    check("Locks", timeline.nowUs < endUs, () => {
      return `${describeKeyValue(key)} stays in the queue, although its last call at ${last.endpoint.name} has ended`;
    });
  }
}

async function hold(client: DirectToServerClient, response: ProtoFields, lease: LeaseId): Promise<void> {
  const key = checkLockOwnership(client, response, response.byteStringField(2), lease);
  await holdAndCheckExclusion(client, acquireRequest(lease, false), key, lease);
  await unlock(client, key);
}

/** Acquires the lock, and resolves to the key that holds it. Resolves to null if the call fails or times out. */
export async function lock(client: DirectToServerClient, lease: LeaseId): Promise<string | null> {
  const response = await callWithLease(client, acquireRequest(lease, false), lease);
  return response === null ? null : checkLockOwnership(client, response, response.byteStringField(2), lease);
}

export function unlock(client: DirectToServerClient, key: string): Promise<void> {
  return releaseLockAndCheckKeyDeleted(client, etcdRequest(`${LOCK_SERVICE}/Unlock`, [1, key]), key);
}

async function lead(client: DirectToServerClient, response: ProtoFields, lease: LeaseId): Promise<void> {
  const { history } = referenceModel(client);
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
  await holdAndCheckExclusion(client, null, key, lease);
  await releaseLockAndCheckKeyDeleted(client, etcdRequest(`${ELECTION_SERVICE}/Resign`, leader), key);
}

/** Holds the lock for a random time, and checks that nothing takes it away. The holder sometimes sends `repeated` meanwhile. */
async function holdAndCheckExclusion(
  client: DirectToServerClient,
  repeated: SimEtcdRequest | null,
  key: string,
  lease: LeaseId,
): Promise<void> {
  const { random } = client.cluster;
  const model = referenceModel(client);
  if (repeated !== null && random.chance(0.3))
    await callWithLease(client, repeated, lease, client.pickEndpoint(), {
      ...randomPatience(client),
      cancels: true,
    });
  await client.sleep(random.intSkewedToMin(1, MAX_HOLD_TIME_US));
  const owner = lockOwnerAt(client, model.revision);
  check("Locks", owner?.key === key || !model.leases.has(lease), () => {
    return `${key} holds the lock with a living lease, and the oldest key is ${describeKeyValue(owner)}`;
  });
}

/**
 * Makes a Lock or Election call, and resolves to null if it fails. Checks that any error is explained by an injected
 * fault or by the expiry of `lease`.
 */
async function callWithLease(
  client: DirectToServerClient,
  asked: SimEtcdRequest,
  lease: LeaseId,
  endpoint?: SimEndpoint,
  options?: SingleCallOptions,
): Promise<ProtoFields | null> {
  const answer = await client.call(asked, { lease }, endpoint, options);
  if (!(answer instanceof GrpcError)) return answer;
  check(
    "No false error",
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
 * The stream may skip changes whose revisions have been compacted, and at a frontend those during a failover.
 */
function observeElection(client: DirectToServerClient): void {
  const { cluster } = client;
  const model = referenceModel(client);
  const endpoint = client.pickEndpoint();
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
      known === null ||
        leaders.size === 2 ||
        (leaders.size > 2 && (known < model.compactedRevision || !(endpoint instanceof SimServer))),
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
    endpoint,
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
  const queue = referenceModel(client).history.keyValuesInRangeAt(LOCK_QUEUE, revision);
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
