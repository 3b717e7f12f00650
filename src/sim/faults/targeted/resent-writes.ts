/**
 * Sends each kind of write twice with the same ids, and lets another client put its key in between. Only then does a
 * second effect show: without that put, the key would look the same after one deletion and after two (rule C1).
 */
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { RetryIds } from "../../../engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE } from "../../../engine/kv/key-version.ts";
import { unconditionalTxn, type KvOperation } from "../../../engine/kv/txn/transaction.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { ANSWER_LOST_ERROR } from "../../../net/wire/write-errors.ts";
import { check } from "../../checks/violation.ts";
import { describeResponse } from "../../model/evaluation.ts";
import { DirectToServerClient } from "../../world/clients/direct-client.ts";
import { errorMessageUnlessFaultInduced, type SimEndpoint } from "../../world/clients/etcd-call.ts";
import type { SimEtcdRequest } from "../../world/clients/etcd-messages.ts";
import { classifyAnswer, nativeDeleteRequest, nativePutRequest } from "../../world/clients/key-calls.ts";
import { decodeModelResponse, operationRequest } from "../../world/clients/operation-messages.ts";
import type { FaultKind } from "../fault-kinds.ts";
import type { HealedCluster } from "../healed-cluster.ts";

const KEY = "resent";
/** Each write has a sender of its own. No other simulated client or router has these ids. */
const FIRST_SENDER_ID = 2_000_000;
/**
 * The sizes of the key's values, which etcd's API returns as former values. A small retry window has room for one
 * answer of the second size, but not for two. No window keeps an answer of the third size.
 */
const VALUE_BYTES_CHOICES = [0, 600, 600, 1500] as const;
const WRITE_KINDS = ["nativePut", "nativeDelete", "put", "delete", "transaction"] as const;

type WriteKind = (typeof WRITE_KINDS)[number];
type Answer = ProtoFields | GrpcError | null;

const MEETING_BY_WRITE_KIND: Readonly<Record<WriteKind, FaultKind>> = {
  nativePut: "resentPut",
  nativeDelete: "resentDelete",
  put: "resentPut",
  delete: "resentDelete",
  transaction: "resentTxn",
};

/** A write of raft.proto has its ids in the request. One of etcd's API has them in the metadata, as from a frontend. */
interface Write {
  readonly request: SimEtcdRequest;
  readonly etcd: { readonly kind: KvOperation["kind"]; readonly routed: RetryIds } | null;
}

interface Attempt {
  readonly request: SimEtcdRequest;
  readonly answer: Answer;
}

export function resendWrites(healed: HealedCluster): void {
  const { random } = healed.cluster;
  healed.beginPhase("writes are sent again after their key has changed: each must take effect once");
  // The change of leader and the restart take long, so only one of the writes meets one of them.
  const disturbed = random.pick(WRITE_KINDS);
  for (const kind of WRITE_KINDS) if (!resendWrite(healed, kind, kind === disturbed)) break;
  healed.runUntilConverged("after writes were sent again");
}

/** Returns false if a write has got no answer. It may then take effect later, and would look like a second effect. */
function resendWrite(healed: HealedCluster, kind: WriteKind, isDisturbed: boolean): boolean {
  const { random, faultCounter, checks } = healed.cluster;
  const { model } = checks.stateMachineChecker;
  const valueBytes = random.pick(VALUE_BYTES_CHOICES);
  const valueFor = (step: string): string => `${step} ${kind} at ${model.revision}`.padEnd(valueBytes);
  const putByOtherClient = (value: string): boolean =>
    isDone(send(healed, etcdWrite(putOperation(value), newSenderId(healed))));

  if (!putByOtherClient(valueFor("before"))) return false;
  const write = newWrite(kind, valueFor("by"), newSenderId(healed));
  const first = send(healed, write);
  const between = valueFor("after");
  if (!isDone(first) || !putByOtherClient(between)) return false;
  if (isDisturbed) random.pick([replaceLeader, restartFromSnapshots])(healed);
  const second = send(healed, write);

  faultCounter.increment(MEETING_BY_WRITE_KIND[kind]);
  const found = model.history.versionAt(KEY, model.revision)?.value;
  check("Applied once", found === between, () => `a resent ${kind} has undone a later put of another client`);
  if (write.etcd !== null) checkSecondAnswer(healed, kind, write, [first, second]);
  return true;
}

/** A member may have dropped the answer, or forgotten the call. It must then say that the outcome is unknown. */
function checkSecondAnswer(
  healed: HealedCluster,
  kind: WriteKind,
  write: Write,
  [first, second]: readonly [Attempt, Attempt],
): void {
  const { faultCounter } = healed.cluster;
  if (second.answer instanceof GrpcError) {
    const { message } = second.answer;
    check(
      "Applied once",
      errorMessageUnlessFaultInduced(second.answer) === null,
      () => `a resent ${kind} that has taken effect gets "${message}"`,
    );
    if (message === ANSWER_LOST_ERROR.message) faultCounter.increment("resentNoAnswer");
  }
  const [expected, repeated] = [first, second].map(({ answer }) => describeAnswer(write, answer));
  check("Applied once", repeated === null || repeated === expected, () => {
    return `a resent ${kind} gets ${repeated}\ninstead of its first answer ${expected}`;
  });
}

function newWrite(kind: WriteKind, value: string, senderId: number): Write {
  const ids = { clientId: senderId, requestId: 1 };
  const deletion = { kind: "delete", range: singleKeyRange(KEY), wantsFormer: true } as const;
  switch (kind) {
    case "nativePut":
      return { request: nativePutRequest("FrontEnd", [{ key: KEY, value }], ids), etcd: null };
    case "nativeDelete":
      return { request: nativeDeleteRequest(KEY, ids), etcd: null };
    case "put":
      return etcdWrite(putOperation(value), senderId);
    case "delete":
      return etcdWrite(deletion, senderId);
    case "transaction":
      return etcdWrite(unconditionalTxn([deletion]), senderId);
  }
}

function putOperation(value: string): KvOperation {
  return { kind: "put", key: KEY, value, lease: NO_LEASE, wantsFormer: true };
}

function etcdWrite(operation: KvOperation, routerId: number): Write {
  const routed = { routerId, routerCall: 1, pending: 1 };
  return { request: operationRequest(operation), etcd: { kind: operation.kind, routed } };
}

/** Every call takes time, so the time makes the id unique. */
function newSenderId({ cluster }: HealedCluster): number {
  return FIRST_SENDER_ID + cluster.timeline.nowUs;
}

/** Sends a write to a random member, or to a frontend if it has no ids of a router. */
function send(healed: HealedCluster, { request, etcd }: Write): Attempt {
  const { cluster, runningMemberServers } = healed;
  const endpoints: readonly SimEndpoint[] = [...runningMemberServers, ...(etcd ? [] : cluster.frontends)];
  const client = new DirectToServerClient("resender", cluster, endpoints);
  const call = client.call(request, {}, client.pickEndpoint(), { routed: etcd?.routed ?? null });
  return { request, answer: healed.runUntilSettled(request.method, call) };
}

function isDone({ request, answer }: Attempt): boolean {
  return classifyAnswer(request, answer).kind === "done";
}

/** Returns null for an error, or if there was no answer. */
function describeAnswer({ etcd }: Write, answer: Answer): string | null {
  if (etcd === null || answer === null || answer instanceof GrpcError) return null;
  return describeResponse(decodeModelResponse(etcd.kind, answer));
}

function replaceLeader(healed: HealedCluster): void {
  const picked = healed.pickLeaderAndSpareFollower();
  if (picked === null) return;
  const { leader, follower } = picked;
  healed.runUntilSettled("a leadership transfer", leader.node.transferLeadership(follower.server.id));
  healed.runUntilConverged("after a leadership transfer");
  if (healed.leader?.server !== leader.server) healed.cluster.faultCounter.increment("resentToNewLeader");
}

function restartFromSnapshots(healed: HealedCluster): void {
  healed.runUntilConverged("before all members restart");
  const { runningMembers, cluster } = healed;
  const snapshots = runningMembers.map(({ node }) => node.maintenance.takeSnapshot());
  healed.runUntilSettled("a request for a snapshot", Promise.allSettled(snapshots));
  for (const { server } of runningMembers) server.kill();
  for (const { server } of runningMembers) server.start();
  cluster.sharedConnections.clear();
  healed.runUntilConverged("after all members have restarted");
  cluster.faultCounter.increment("resentAfterLoad");
}
