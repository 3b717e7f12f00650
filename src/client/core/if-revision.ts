/** Writes that take effect only while their key has a given revision. Revision 0 means that the key does not exist. */
import type { Revision } from "../../engine/kv/key-version.ts";

interface TxnIfRevision<Operation> {
  readonly compare: readonly [{ key: Buffer; target: "MOD"; result: "EQUAL"; mod_revision: Revision }];
  readonly success: readonly [Operation];
  readonly failure: readonly [{ request_range: { key: Buffer; keys_only: true } }];
}

/** Returns a transaction that runs `operation`, or else reads the revision that the key has instead. */
export function txnIfRevision<Operation>(
  key: Buffer,
  expected: Revision,
  operation: Operation,
): TxnIfRevision<Operation> {
  return {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: expected }],
    success: [operation],
    failure: [{ request_range: { key, keys_only: true } }],
  };
}

/** Returns the end of a sentence that begins with the key. */
export function describeRevisionMismatch(found: Revision, expected: Revision): string {
  if (found === 0) return "does not exist";
  return expected === 0 ? `exists, with revision ${found}` : `has revision ${found}, not ${expected}`;
}
