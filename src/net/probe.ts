import { successfulAnswers, askAll } from "../base/ask-all.ts";
import { RaftKvError, raftKvErrorOrRethrow } from "../base/errors.ts";
import type { Member, MemberId } from "../engine/raft/entry.ts";
import type { Dialer } from "./dialer.ts";
import { RpcClient, type RequestOf, type ResponseOf } from "./rpc-client.ts";
import type { ServerStatus, ServiceRpcs } from "./wire/wire.ts";

export type MemberProbeResult =
  | { readonly kind: "answered"; readonly status: ServerStatus }
  /** The server that answered has the wrong member id or cluster id. `server` describes it for an error message. */
  | { readonly kind: "other"; readonly server: string }
  | { readonly kind: "silent"; readonly error: RaftKvError };

/** Checks whether server `id` of the cluster runs at `address`. */
export async function probeMember(
  dialer: Dialer,
  address: string,
  id: MemberId,
  clusterId: string,
  timeoutMs: number,
  maxTimeoutMs?: number,
): Promise<MemberProbeResult> {
  const status = await askStatus(dialer, address, timeoutMs, maxTimeoutMs);
  if (status instanceof RaftKvError) return { kind: "silent", error: status };
  if (status.id === id && status.clusterId === clusterId) return { kind: "answered", status };
  const cluster = status.clusterId === "" ? "a new cluster" : `cluster ${status.clusterId}`;
  return { kind: "other", server: `server ${status.id} of ${cluster}` };
}

/** The dialer and the address lookup that a member needs to call other members. */
interface PeerDialContext {
  readonly authenticator: { readonly dialer: Dialer };
  readonly addresses: { addressToDial(member: Member): string };
}

/**
 * Resolves to the status of each member. An element is null if the member does not answer, or if a different server
 * answers at its address.
 */
export async function probeAll(
  { authenticator, addresses }: PeerDialContext,
  members: readonly Member[],
  clusterId: string,
  timeoutMs: number,
): Promise<readonly (ServerStatus | null)[]> {
  const outcomes = await askAll(members, (member) =>
    probeMember(authenticator.dialer, addresses.addressToDial(member), member.id, clusterId, timeoutMs),
  );
  return outcomes.map(({ answer }) => ("status" in answer ? answer.status : null));
}

/** Returns the status of the server at `address`, or why there is no answer. */
export async function askStatus(
  dialer: Dialer,
  address: string,
  timeoutMs: number,
  maxTimeoutMs?: number,
): Promise<ServerStatus | RaftKvError> {
  return callMemberOnce(dialer, address, "Status", {}, timeoutMs, maxTimeoutMs).catch(raftKvErrorOrRethrow);
}

/** Resolves to the statuses of the servers that answer, in the order of `addresses`. They may belong to any cluster. */
export async function fetchServerStatuses(
  dialer: Dialer,
  addresses: readonly string[],
  timeoutMs: number,
): Promise<readonly ServerStatus[]> {
  return successfulAnswers(
    await askAll(addresses, (address) => callMemberOnce(dialer, address, "Status", {}, timeoutMs)),
  );
}

/** Makes one call to a member on a temporary connection. Rejects with the errors of `RpcClient.call`. */
export async function callMemberOnce<M extends keyof ServiceRpcs["KeyValueStore"]>(
  dialer: Dialer,
  address: string,
  method: M,
  request: RequestOf<"KeyValueStore", M>,
  timeoutMs: number,
  maxTimeoutMs?: number,
): Promise<ResponseOf<"KeyValueStore", M>> {
  const client = new RpcClient("KeyValueStore", address, dialer);
  try {
    return await client.call(method, request, timeoutMs, maxTimeoutMs);
  } finally {
    client.close();
  }
}
