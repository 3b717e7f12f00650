/** Computes the result of the Hash RPC. It is not comparable with etcd's, which depends on the pages of the bbolt file. */
import { crc32 } from "node:zlib";
import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import { NO_LEASE, type Revision } from "../key-version.ts";
import type { StateReader } from "../state-reader.ts";
import type { WorkBudget, Steps } from "../steps.ts";
import { FULL_KEY_RANGE } from "../store/revision-store.ts";
import type { VersionId } from "../store/store-reader.ts";
import { ALGORITHM_THRESHOLDS } from "../store/tuning.ts";

const writer = new MessageWriter();
/** The numeric fields of one key. Filling and copying them is faster than a `Buffer` method for each. */
const numberBytes = new Uint8Array(32);
const numbers = new DataView(numberBytes.buffer);

/**
 * Hashes the keys as of `revision`, which must not have been compacted when hashing starts. Uses the stored checksum of
 * each value, so no value is read.
 */
export function* keyIndexHash({ store }: StateReader, revision: Revision, pace: WorkBudget): Steps<number> {
  const view = store.newKeyVersionView();
  const run: VersionId[] = [];
  let hash = crc32(String(revision));
  const hashRun = (): boolean => {
    writer.clear();
    view.prefetchIntoCpuCache(run, 0, run.length);
    for (const id of run) {
      const { key, modRevision, createRevision, version, lease } = view.moveTo(id);
      if (lease !== NO_LEASE) writer.writeField(1, lease);
      writer.writeByteRange(key);
      numbers.setFloat64(0, modRevision, true);
      numbers.setFloat64(8, createRevision, true);
      numbers.setFloat64(16, version, true);
      numbers.setUint32(24, view.valueChecksum(), true);
      numbers.setUint32(28, key.length, true);
      writer.writeBytes(numberBytes);
    }
    hash = crc32(writer.buffer.subarray(writer.messageStartOffset), hash);
    run.length = 0;
    return true;
  };
  const release = store.pin(revision);
  try {
    yield* store.visitKeysAt(
      FULL_KEY_RANGE,
      revision,
      false,
      pace,
      (id) => run.push(id) < ALGORITHM_THRESHOLDS.hashRunKeys || hashRun(),
    );
    hashRun();
  } finally {
    release();
  }
  // Never return 0, which some clients interpret as "no hash".
  return hash || 1;
}
