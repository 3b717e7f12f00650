/** Hashes of all keys, with which clients compare the servers. */
import { crc32 } from "node:zlib";
import { encodeMessage } from "../../base/message-writer.ts";
import type { ServerCall } from "../../net/grpc/server-call.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { revisionRefusal } from "../../engine/kv/range-read.ts";
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { NO_NEEDS } from "../../auth/rights.ts";
import { inTurns } from "./long-range.ts";
import { decoded, firstInteger, method, type EtcdContext, type EtcdMethod, type Serve } from "./method.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";
import { REFUSALS } from "./store-access.ts";
import { BYTES_PER_KEY, Pace } from "../../engine/kv/steps.ts";
import { ALL_KEYS } from "../../engine/kv/store/revision-store.ts";

/** How many keys are hashed in one step. */
const STEP = 1024;

export function hashService(context: EtcdContext): readonly EtcdMethod[] {
  return [
    ["/etcdserverpb.Maintenance/Hash", method(context, hash)],
    ["/etcdserverpb.Maintenance/HashKV", method(context, hashKv)],
  ];
}

const hash: Serve = async (context, _, call) => {
  const { access, machine, headers } = context;
  await access.local(call, NO_NEEDS);
  const { revision } = machine;
  return Buffer.concat([
    headers.field(revision),
    encodeMessage([[2, await hashAt(context, revision, call)]]),
  ]);
};

const hashKv: Serve = async (context, request, call) => {
  const { access, machine, headers } = context;
  const wanted = decoded(request, firstInteger);
  await access.local(call, NO_NEEDS);
  const revision = wanted > 0 ? wanted : machine.revision;
  const fields = [
    [2, await hashAt(context, revision, call)],
    // Before the first compaction it is -1.
    [3, machine.store.compactedRevision || -1],
    [4, revision],
  ] as const;
  return Buffer.concat([headers.field(machine.revision), encodeMessage(fields)]);
};

/** Resolves to the same number at all servers, also after a compaction. */
function hashAt(
  { machine: { store }, queue }: EtcdContext,
  revision: Revision,
  call: ServerCall,
): Promise<number> {
  return inTurns(queue, call, hashInSteps(store, revision));
}

function* hashInSteps(store: KvStateMachine["store"], revision: Revision): Generator<number, number, void> {
  const refusal = revisionRefusal(store, revision);
  if (refusal !== null) throw etcdError(REFUSALS[refusal]);
  let checksum = crc32(String(revision));
  const pace = new Pace(STEP);
  const release = store.pin(revision);
  try {
    for (const found of store.versionsAt(ALL_KEYS, revision)) {
      if (pace.spend(1 + (2 * (found?.valueLength ?? 0)) / BYTES_PER_KEY)) yield 0;
      if (found === null) continue;
      const { key, value, lease, version, createRevision, modRevision } = found;
      const numbers = [key.length, value.length, lease, version, createRevision, modRevision].join(" ");
      checksum = crc32(`${numbers} ${key}${value}`, checksum);
    }
  } finally {
    release();
  }
  // Some clients take 0 for "no hash".
  return checksum || 1;
}
