/**
 * A change in a snapshot of format 4: its revision, its key, and what the key was before.
 *
 *   revision | key | kind | changed | created | version | lease | value
 *
 * `changed` is how many revisions before this one the key had changed, and `created` how many before that it was created.
 * Everything after `kind` is left out if the key was missing, the lease if there was none, and a long value if it stays
 * the same. Numbers are varints, and strings have their length before them.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import { isLive, NO_LEASE, type KeyVersion, type LiveVersion, type Revision } from "../key-version.ts";

/** The kinds. */
const MISSING = 0;
const VALUE = 1;
const SAME_VALUE = 2;
/** Added to the kind if the key had a lease. */
const LEASE = 4;

/** A shorter value is written again although it stays the same: looking for it would take longer than it is worth. */
const MIN_SHARED = 64;
/** Every 32nd version of a key has its value in any case, so that no search for one takes more steps. */
const MAX_SAME = 32;

export interface ChangeRecord {
  readonly revision: Revision;
  readonly key: ByteString;
  /** null: the key was missing. The value null: it is that of the key after the change. */
  readonly former: Pick<KeyVersion, "value" | "createRevision" | "modRevision" | "version" | "lease"> | null;
}

const writer = new MessageWriter();

export function encodeChange(change: KeyVersion, former: KeyVersion | null): Buffer {
  const { key, modRevision: revision } = change;
  writer.clear();
  if (isLive(former)) writer.integer(writeFormer(former, change));
  else writer.integer(isLive(change) ? MISSING : writeFormer(standInBefore(revision), change));
  writeString(key);
  writer.integer(revision);
  return writer.toBuffer(0);
}

type Former = Pick<
  LiveVersion,
  "value" | "valueChecksum" | "createRevision" | "modRevision" | "version" | "lease"
>;

/**
 * Release 0.1 refuses a key that is created after a deletion without a former version. A compaction has freed that of a deletion in
 * its revision, so the reader drops this again.
 */
function standInBefore(revision: Revision): Former {
  return {
    value: "",
    valueChecksum: 0,
    createRevision: revision - 1,
    modRevision: revision - 1,
    version: 1,
    lease: NO_LEASE,
  };
}

/** Returns the kind. The last field is written first. */
function writeFormer(former: Former, change: KeyVersion): number {
  const { createRevision, modRevision, version, lease, value } = former;
  const revision = change.modRevision;
  const maybeSame = value.length >= MIN_SHARED && former.valueChecksum === change.valueChecksum;
  const isSame = maybeSame && version % MAX_SAME !== 0 && value === change.value;
  if (!isSame) writeString(value);
  if (lease !== NO_LEASE) writer.bigInteger(lease);
  writer.integer(version);
  writer.integer(modRevision - createRevision);
  writer.integer(revision - modRevision);
  return (isSame ? SAME_VALUE : VALUE) + (lease === NO_LEASE ? 0 : LEASE);
}

function writeString(bytes: ByteString): void {
  writer.byteString(bytes);
  writer.integer(bytes.length);
}

/** Reads a change. Throws RaftKvError "invalidArgument" if it is malformed. */
export function decodeChange(cursor: MessageCursor): ChangeRecord {
  const [revision, key, kind] = [cursor.integer(), cursor.byteString(), cursor.integer()];
  if (kind === MISSING) return { revision, key, former: null };
  const modRevision = revision - cursor.integer();
  const createRevision = modRevision - cursor.integer();
  const version = cursor.integer();
  const lease = kind >= LEASE ? cursor.bigInteger() : NO_LEASE;
  const value = kind % LEASE === SAME_VALUE ? null : cursor.byteString();
  return { revision, key, former: { value, createRevision, modRevision, version, lease } };
}
