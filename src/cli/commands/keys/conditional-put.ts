import type { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { describeRevisionMismatch, txnIfRevision } from "../../../client/core/if-revision.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { keyToText } from "../../shared/keys.ts";

export interface PutRequest {
  readonly key: Buffer;
  readonly value: Buffer;
  readonly lease?: string;
  /** Whether the key keeps its lease. The key must exist. */
  readonly ignore_lease?: boolean;
}

export interface ConditionalPutResult {
  /** The key's revision after the call, or 0 if the key does not exist. */
  readonly revision: Revision;
  /** Why nothing was written, or null if the put has succeeded. */
  readonly conflict: string | null;
}

/** Puts a key only if its last change has the revision `expected`, where 0 means absent. Rejects with RaftKvError. */
export async function putIfRevision(
  etcd: EtcdClient,
  put: PutRequest,
  expected: Revision,
): Promise<ConditionalPutResult> {
  const { key } = put;
  const { succeeded, header, responses } = await etcd.call(
    "KV/Txn",
    txnIfRevision(key, expected, { request_put: put }),
  );
  if (succeeded) return { revision: Number(header.revision), conflict: null };
  const revision = Number(responses[0]?.response_range?.kvs[0]?.mod_revision ?? 0);
  return {
    revision,
    conflict: `nothing was written: ${keyToText(key)} ${describeRevisionMismatch(revision, expected)}`,
  };
}
