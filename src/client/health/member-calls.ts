/** The calls of comparison.ts. Members of earlier releases answer them, too. */
import { RaftKvError } from "../../base/errors.ts";
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import { LINEAGE_VERSION } from "../../engine/kv/cluster-version.ts";
import type { Clock } from "../../engine/node/clock.ts";
import type { Dialer } from "../../net/dialer.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import type { Metadata } from "../../net/grpc/metadata.ts";
import { callUnary } from "../../net/grpc/server/unary-call.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { encodeFields, fieldIn, fieldsIn } from "../../net/wire/etcd-codec.ts";
import type { MemberVerdict } from "../../net/wire/vitals.ts";
import type { MemberStatus } from "../../net/wire/wire.ts";
import { defined } from "../../base/assert.ts";
import { compareMembers, type KeyHash } from "./comparison.ts";

/** Makes HashKV hash the index, which reads no value and does not depend on compactions. */
export const INDEX_HASH_HEADER = "raftkv-index-hash";

const READ_MS = 3000;
const HASH_MS = 100_000;
/** No comparison takes longer. */
export const COMPARISON_MS = 120_000;

type Client = RpcClient<"KeyValueStore">;
export type ComparedMember = Pick<MemberStatus, "id" | "address" | "server">;

/** Returns whether the member has the call CompareMembers, and knows INDEX_HASH_HEADER. */
export function canCompare({ server }: ComparedMember): boolean {
  return (server?.supportedVersion ?? 0) >= LINEAGE_VERSION;
}

/** Compares the members that have reported their status. `dialer` needs the rights of root. */
export async function compareAt(
  members: readonly ComparedMember[],
  dialer: Dialer,
  clock: Clock,
): Promise<readonly MemberVerdict[]> {
  const running = members.filter(({ server }) => server !== null);
  const clients = new Map(
    running.map(({ id, address }) => [id, new RpcClient("KeyValueStore", address, dialer)]),
  );
  const at = (id: number): Client => defined(clients.get(id), "a member has a client");
  const usesIndex = running.every(canCompare);
  try {
    return await compareMembers(
      [...clients.keys()],
      { read: (id) => read(at(id)), hash: (id, revision) => hash(at(id), revision, usesIndex) },
      clock,
    );
  } finally {
    for (const client of clients.values()) client.close();
  }
}

async function read(client: Client): Promise<number> {
  // Unlike etcd's Range, it is also for learners.
  const { code, error } = await client.call(
    "Get",
    { arg: Buffer.from("raftkv-check"), consistency: "LINEARIZABLE" },
    READ_MS,
  );
  if (code !== "OK") throw new RaftKvError("unavailable", error);
  const header = fieldIn(
    "StatusResponse",
    "header",
    "",
  )(await maintenance(client, "Status", Buffer.alloc(0), READ_MS));
  return fieldIn("ResponseHeader", "revision", 0)(new MessageCursor(Buffer.from(header, "latin1")));
}

async function hash(client: Client, revision: number, usesIndex: boolean): Promise<KeyHash> {
  const request = encodeFields("HashKVRequest", { revision });
  const answer = await maintenance(
    client,
    "HashKV",
    request,
    HASH_MS,
    usesIndex ? [[INDEX_HASH_HEADER, "1"]] : [],
  );
  const fields = fieldsIn("HashKVResponse", { hash: 0, compact_revision: 0n })(answer);
  return { hash: fields.hash, basis: usesIndex ? 0 : Number(fields.compact_revision) };
}

function maintenance(
  { grpc, address }: Client,
  method: string,
  request: Buffer,
  timeoutMs: number,
  metadata: Metadata = [],
): Promise<MessageCursor> {
  const path = `/etcdserverpb.Maintenance/${method}`;
  return new Promise((resolve, reject) => {
    callUnary(grpc, path, frameMessage(request), { timeoutMs, metadata }, (answer, { error }) => {
      if (answer === null) reject(new RaftKvError("unavailable", `${address}: ${error?.message}`));
      else resolve(new MessageCursor(Buffer.from(answer)));
    });
  });
}
