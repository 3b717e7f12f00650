/** Computes the hashes that HashKV must return. */
import { crc32c } from "../../base/crc/crc32c.ts";
import { encodeMessage } from "../../base/protobuf/message-writer.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { KeyspaceHistory, KeyValue } from "./key-history.ts";

const ALL_KEYS = { start: "", end: null };

/**
 * Returns etcd's hash of the key versions up to `revision`. It includes all versions newer than `compacted`. Any other
 * version is included only if its key was not overwritten or deleted by `revision`.
 *
 * Exception: if no key exists at `revision`, the hash also includes the versions that were current at `compacted`.
 */
export function etcdHashKv(history: KeyspaceHistory, revision: Revision, compacted: Revision): number {
  const present = history.keyValuesInRangeAt(ALL_KEYS, revision);
  const entries = [
    ...history
      .keyValuesInRangeAt(ALL_KEYS, compacted)
      .filter(({ modRevision }) => modRevision < compacted)
      .toSorted((a, b) => a.modRevision - b.modRevision),
    ...history.changes.filter(({ modRevision }) => modRevision >= compacted && modRevision <= revision),
  ];
  let [hash, sub] = [crc32c(Buffer.from("key")), 0];
  for (const [at, pair] of entries.entries()) {
    sub = entries[at - 1]?.modRevision === pair.modRevision ? sub + 1 : 0;
    const isKept = present.length === 0 ? pair.version > 0 : present.includes(pair);
    if (pair.modRevision > compacted || isKept) hash = crc32c(encodeBucketEntry(pair, sub), hash);
  }
  return hash;
}

/** Encodes a change as the key and value that etcd stores in its bbolt bucket "key". `sub` is the sub-revision. */
function encodeBucketEntry(
  { key, value, createRevision, modRevision, version, lease }: KeyValue,
  sub: number,
): Buffer {
  const name = Buffer.alloc(17, "_");
  name.writeBigUInt64BE(BigInt(modRevision), 0);
  name.writeBigUInt64BE(BigInt(sub), 9);
  if (version === 0) return Buffer.concat([name, Buffer.from("t"), encodeMessage([[1, key]])]);
  const fields = [key, createRevision, modRevision, version, value, lease];
  return Buffer.concat([name, encodeMessage(fields.map((field, at) => [at + 1, field]))]);
}
