/** The RPCs with which comparison.ts reads and hashes members' state. */
import { RaftKvError } from "../base/errors.ts";
import { callTimeoutMs, elasticTimeout } from "../net/grpc/client/round-trips.ts";
import { MessageCursor } from "../base/protobuf/message-cursor.ts";
import type { Clock } from "../base/clock.ts";
import type { Dialer } from "../net/dialer.ts";
import { frameMessage } from "../net/grpc/message.ts";
import type { Metadata } from "../net/grpc/metadata.ts";
import { sendUnaryRequest } from "../net/grpc/client/unary-call.ts";
import { RpcClient } from "../net/rpc-client.ts";
import { encodeFields, messageDecoder, type EtcdMessages } from "../net/wire/etcd-codec.ts";
import type { MemberStatus, MemberVerdict } from "../net/wire/wire.ts";
import { requireDefined } from "../base/assert.ts";
import { compareDataAcrossMembers, type MemberDataHash, type DataComparisonRpcs } from "./comparison.ts";
import { RPC } from "../net/methods.ts";

/** With this header, HashKV hashes the in-memory key index, and reads no values. A compaction does not change this hash. */
export const HEADER_REQUESTING_KEY_INDEX_HASH = "raftkv-index-hash";
/**
 * With this header, HashKV hashes the non-key state, such as users and leases. The request and the response reuse their
 * revision fields to carry Raft log indexes. The header's value is how many milliseconds to wait for the index.
 */
export const NON_KEY_STATE_HASH_HEADER = "raftkv-state-hash";

const READ_TIMEOUT_MS = 3000;
const HASH_TIMEOUT_MS = 100_000;
/** The total time allowed for comparing the members' data. */
export const MEMBER_COMPARISON_TIMEOUT_MS = 120_000;

interface MemberClient {
  readonly rpcClient: RpcClient<"KeyValueStore">;
  /** Returns the time until the comparison's deadline. */
  readonly remainingMs: () => number;
}

export type ComparedMember = Pick<MemberStatus, "id" | "address" | "server">;

/** Compares the data of the members that have reported their status. `dialer` must have root permissions. */
export async function dialAndCompareMembers(
  members: readonly ComparedMember[],
  dialer: Dialer,
  clock: Clock,
  timeoutMs: number = MEMBER_COMPARISON_TIMEOUT_MS,
): Promise<readonly MemberVerdict[]> {
  const running = members.filter(({ server }) => server !== null);
  const clients = new Map(
    running.map(({ id, address }) => [id, new RpcClient("KeyValueStore", address, dialer)]),
  );
  const endMs = clock.nowMs() + timeoutMs;
  const remainingMs = (): number => Math.max(1, Math.ceil(endMs - clock.nowMs()));
  const farthestMs = (): number => Math.max(...clients.values().map(({ roundTripMs }) => roundTripMs));
  const at = (id: number): MemberClient => ({
    rpcClient: requireDefined(clients.get(id), "a member has a client"),
    remainingMs,
  });
  const rest: DataComparisonRpcs["rest"] = {
    appliedIndex: async (id) => Number((await fetchStatus(at(id))).raftAppliedIndex),
    hashAt: (id, index) => fetchNonKeyStateHash(at(id), index, callTimeoutMs(1, farthestMs())),
  };
  try {
    return await compareDataAcrossMembers(
      [...clients.keys()],
      {
        readLinearizableRevision: (id) => readLinearizableRevision(at(id)),
        hashKeysAt: (id, revision) => fetchKeyspaceHash(at(id), revision),
        rest,
      },
      clock,
      timeoutMs,
    );
  } finally {
    for (const client of clients.values()) client.close();
  }
}

async function readLinearizableRevision(client: MemberClient): Promise<number> {
  // Use Get from RaftKV's own API, because learners refuse etcd's linearizable Range.
  const { code, error } = await client.rpcClient.call(
    "Get",
    { arg: Buffer.from("raftkv-check"), consistency: "LINEARIZABLE" },
    READ_TIMEOUT_MS,
    client.remainingMs(),
  );
  // FAILED_PRECONDITION also counts as success. A member of a standby cluster refuses the read with that code, but it
  // first catches up with its leader, which is all that the read is for.
  if (code !== "OK" && code !== "FAILED_PRECONDITION") throw new RaftKvError("unavailable", error);
  return Number((await fetchStatus(client)).header?.revision ?? 0);
}

async function fetchKeyspaceHash(client: MemberClient, revision: number): Promise<MemberDataHash> {
  const request = encodeFields("HashKVRequest", { revision });
  const answer = await callMaintenance(client, "HashKV", request, HASH_TIMEOUT_MS, [
    [HEADER_REQUESTING_KEY_INDEX_HASH, "1"],
  ]);
  const fields = messageDecoder("HashKVResponse")(answer);
  return { hash: fields.hash, compactedRevisionOrLogIndex: 0 };
}

async function fetchNonKeyStateHash(
  client: MemberClient,
  index: number,
  waitMs: number,
): Promise<MemberDataHash> {
  const request = encodeFields("HashKVRequest", { revision: index });
  const answer = await callMaintenance(client, "HashKV", request, HASH_TIMEOUT_MS, [
    [NON_KEY_STATE_HASH_HEADER, String(waitMs)],
  ]);
  const fields = messageDecoder("HashKVResponse")(answer);
  return { hash: fields.hash, compactedRevisionOrLogIndex: Number(fields.hash_revision) };
}

function fetchStatus(client: MemberClient): Promise<EtcdMessages["StatusResponse"]> {
  return callMaintenance(client, "Status", Buffer.alloc(0), READ_TIMEOUT_MS).then(
    messageDecoder("StatusResponse"),
  );
}

function callMaintenance(
  { rpcClient: { grpc, address }, remainingMs }: MemberClient,
  method: keyof typeof RPC.Maintenance,
  request: Buffer,
  timeoutMs: number,
  metadata: Metadata = [],
): Promise<MessageCursor> {
  const { path } = RPC.Maintenance[method];
  return new Promise((resolve, reject) => {
    sendUnaryRequest(
      grpc,
      path,
      frameMessage(request),
      { ...elasticTimeout(timeoutMs, remainingMs()), metadata },
      (answer, { error }) => {
        if (answer === null) reject(new RaftKvError("unavailable", `${address}: ${error?.message}`));
        else resolve(new MessageCursor(Buffer.from(answer)));
      },
    );
  });
}
