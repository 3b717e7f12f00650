/** Reads the revisions of a cluster from one watch of all keys. */
import { RaftKvError } from "../../base/errors.ts";
import { ProtoFields } from "../../base/protobuf/proto-fields.ts";
import { isCompacted } from "../../client/core/classify.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { encodeCopiedKeyVersion } from "../../engine/kv/standby/items.ts";
import {
  EVENT_FIELDS,
  RESPONSE_HEADER_FIELD,
  KEY_VALUE_FIELDS,
  RESPONSE_HEADER_FIELDS,
  WATCH_RESPONSE_FIELDS,
} from "../../engine/kv/txn/etcd-fields.ts";
import { readProtoFieldAsId } from "../../etcd-files/items.ts";
import { RPCS } from "../../client/core/rpcs.ts";
import { ALL_KEYS_REQUEST, STATUS_RPC, parseEtcdVersion } from "./calls.ts";
import type { ClusterLink } from "./link.ts";

/** All changes of one revision, in their order. */
export interface RevisionChanges {
  readonly revision: Revision;
  readonly encodedKeyVersions: Buffer[];
}

export function byteLengthOfChanges({ encodedKeyVersions }: RevisionChanges): number {
  return encodedKeyVersions.reduce((sum, { length }) => sum + length, 0);
}

export class WatchCompactedError extends RaftKvError {
  constructor(revision: Revision) {
    super("failedPrecondition", `the history is compacted up to revision ${revision}`);
  }
}

/**
 * Yields the revisions after `last`. Ends only by throwing WatchCompactedError or ClusterCallError.
 *
 * `inFragments` asks the server to split a large watch response into several messages. It must be false when watching
 * the source, because etcd's splitting takes quadratic time in the number of events.
 */
export async function* changesAfter(
  link: ClusterLink,
  last: Revision,
  inFragments: boolean,
): AsyncGenerator<RevisionChanges, never> {
  const isLossy = losesCompactedDeletions((await link.call(STATUS_RPC, {})).version);
  const request = {
    create_request: { ...ALL_KEYS_REQUEST, start_revision: last + 1, fragment: inFragments },
  };
  let open = null as RevisionChanges | null;
  for await (const message of link.stream(RPCS.watch, request)) {
    const response = new ProtoFields(message);
    const latest = watchResponseRevision(link, response);
    for (const event of response.repeatedMessageField(WATCH_RESPONSE_FIELDS.events)) {
      const version = event.messageField(EVENT_FIELDS.kv);
      const revision = version.integerField(KEY_VALUE_FIELDS.mod_revision);
      if (open === null && isLossy && (revision === last + 1 || revision < latest))
        await requireUncompacted(link, revision);
      if (open !== null && open.revision !== revision) yield open;
      if (open?.revision !== revision) open = { revision, encodedKeyVersions: [] };
      open.encodedKeyVersions.push(encodeCopiedKeyVersion(version.encoded));
    }
    if (open === null || response.integerField(WATCH_RESPONSE_FIELDS.fragment) !== 0) continue;
    yield open;
    open = null;
  }
  throw link.unavailableError("the watch has ended");
}

/** Returns the revision in the header. Throws if the response ends the watch. */
function watchResponseRevision(link: ClusterLink, response: ProtoFields): Revision {
  const header = response.messageField(RESPONSE_HEADER_FIELD);
  link.requireSameCluster(BigInt(`0x${readProtoFieldAsId(header, RESPONSE_HEADER_FIELDS.cluster_id)}`));
  if (response.integerField(WATCH_RESPONSE_FIELDS.canceled) === 0)
    return header.integerField(RESPONSE_HEADER_FIELDS.revision);
  const { compact_revision: compacted, cancel_reason: why } = RPCS.watch.responseDeserialize(
    response.encoded,
  );
  throw compacted > 0
    ? new WatchCompactedError(Number(compacted))
    : link.unavailableError(`the watch has ended: ${why}`);
}

/** Returns whether this etcd version silently omits deletions from a watch that starts exactly at the compacted revision. */
function losesCompactedDeletions(version: string): boolean {
  const { minor, patch } = parseEtcdVersion(version);
  return minor < 4 || (minor === 4 && patch < 36) || (minor === 5 && patch < 18);
}

async function requireUncompacted(link: ClusterLink, revision: Revision): Promise<void> {
  const request = { key: ALL_KEYS_REQUEST.key, revision: revision - 1, serializable: true };
  await link.call(RPCS.range, request).catch((error: unknown) => {
    throw isCompacted(error) ? new WatchCompactedError(revision) : error;
  });
}
