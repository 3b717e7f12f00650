/** Finds the leader of an election, and builds the LeaderResponse. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { Steps } from "../../../engine/kv/steps.ts";
import type { StoreReader, VersionId } from "../../../engine/kv/store/store-reader.ts";
import { VersionList } from "../../../engine/kv/store/version-list.ts";
import { ExpiringRevisionPin } from "../../../engine/watch/client-pin.ts";
import type { ChunkedMessage } from "../../../net/grpc/server/server-call.ts";
import type { EtcdContext } from "../context.ts";
import { failChunksOncePinExpires } from "../long-range.ts";
import { buildResponseInSteps } from "../long-result.ts";
import { findQueueKey } from "./queue-reads.ts";

export interface ElectionLeader {
  readonly key: ByteString;
  readonly modRevision: Revision;
  readonly id: VersionId;
}

/** Returns the election's leader, which is the oldest queue key in the range, or null if there is none. */
export function electionLeaderAtRevision(
  store: StoreReader,
  range: KeyRange,
  revision: Revision,
): Steps<ElectionLeader | null> {
  return findQueueKey(
    store,
    range,
    revision,
    (createRevision) => createRevision,
    ({ key, modRevision, id }) => ({ key, modRevision, id }),
  );
}

/**
 * Builds the response in the step that found the leader. A large value is read only when its message has passed the gate,
 * so the caller must send the message, which releases its pin.
 */
export function* buildLeaderResponse(
  { headerEncoder, clock }: EtcdContext,
  store: StoreReader,
  revision: Revision,
  { id }: ElectionLeader,
): Steps<Buffer | ChunkedMessage> {
  const unpin = store.pin(revision);
  try {
    // A LeaderResponse is encoded like a RangeResponse that has one key and no count.
    const response = yield* buildResponseInSteps(
      headerEncoder.encodeHeaderField(revision),
      { kind: "range", revision, versions: new VersionList(store, [id]), more: false, count: 0 },
      store.newWorkBudget(),
    );
    if (!("chunks" in response)) return response;
    const pin = new ExpiringRevisionPin({ store }, clock, revision);
    return { ...failChunksOncePinExpires(response, pin), release: () => pin.release() };
  } finally {
    unpin();
  }
}
