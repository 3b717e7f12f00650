/**
 * Encodes one history event for a format 4 snapshot. The record holds the event's revision and key, followed by the
 * key's previous version:
 *
 *   revision | key | kind | changed | created | version | lease | value
 *
 * - `kind` says which of the later fields are present.
 * - `changed` is `revision` minus the previous version's modRevision.
 * - `created` is the previous version's modRevision minus its createRevision.
 * - `lease` is omitted if the key had none.
 * - `value` may be omitted if it is long and the event wrote the same value again.
 *
 * If the key did not exist before, the record ends after `kind`. Numbers are varints, and strings are length-prefixed.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import type { MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import {
  versionHasValue,
  NO_LEASE,
  type KeyVersion,
  type KeyVersionWithValue,
  type Revision,
} from "../key-version.ts";

/** The values of the `kind` field. */
const NO_PREVIOUS_VERSION = 0;
const PREVIOUS_VALUE_STORED = 1;
const PREVIOUS_VALUE_SAME_AS_NEW = 2;
/** A flag in the `kind` field, set if the key's previous version had a lease. */
const HAS_LEASE_FLAG = 4;

/**
 * A record can omit a previous value that equals the new one, but the reader must then search for that value. For
 * values shorter than this, the search costs more than the omission saves.
 */
const MIN_DEDUPLICATED_VALUE_BYTES = 64;
/**
 * Every 32nd version of a key stores its value even if unchanged. This limits how far a reader must search for an
 * omitted value.
 */
const WRITE_VALUE_EVERY_N_VERSIONS = 32;

export interface ChangeRecord {
  readonly revision: Revision;
  readonly key: ByteString;
  /** The key's previous version, or null if there was none. Its `value` is null if omitted because it equals the new value. */
  readonly previousVersion: Pick<
    KeyVersion,
    "value" | "createRevision" | "modRevision" | "version" | "lease"
  > | null;
}

const writer = new MessageWriter();

export function encodeChange(change: KeyVersion, former: KeyVersion | null): Buffer {
  const { key, modRevision: revision } = change;
  writer.clear();
  if (versionHasValue(former)) writer.writeInteger(writePreviousVersion(former, change));
  else
    writer.writeInteger(
      versionHasValue(change)
        ? NO_PREVIOUS_VERSION
        : writePreviousVersion(dummyPreviousVersion(revision), change),
    );
  writeStringThenLength(key);
  writer.writeInteger(revision);
  return writer.toBuffer(0);
}

type PreviousVersion = Pick<
  KeyVersionWithValue,
  "value" | "valueChecksum" | "createRevision" | "modRevision" | "version" | "lease"
>;

/**
 * Returns a stand-in for a deleted version that compaction has freed. The snapshot reader drops the stand-in again.
 *
 * This format stores each deletion together with the version that it deleted. That version cannot simply be left out:
 * release 0.1 would reject the snapshot if the key was later created again.
 */
function dummyPreviousVersion(revision: Revision): PreviousVersion {
  return {
    value: "",
    valueChecksum: 0,
    createRevision: revision - 1,
    modRevision: revision - 1,
    version: 1,
    lease: NO_LEASE,
  };
}

/** Writes the previous version, and returns its `kind`. The writer works backwards, so the last field comes first. */
function writePreviousVersion(former: PreviousVersion, change: KeyVersion): number {
  const { createRevision, modRevision, version, lease, value } = former;
  const revision = change.modRevision;
  const maybeSame =
    value.length >= MIN_DEDUPLICATED_VALUE_BYTES && former.valueChecksum === change.valueChecksum;
  const isSame = maybeSame && version % WRITE_VALUE_EVERY_N_VERSIONS !== 0 && value === change.value;
  if (!isSame) writeStringThenLength(value);
  if (lease !== NO_LEASE) writer.writeBigInt(lease);
  writer.writeInteger(version);
  writer.writeInteger(modRevision - createRevision);
  writer.writeInteger(revision - modRevision);
  return (
    (isSame ? PREVIOUS_VALUE_SAME_AS_NEW : PREVIOUS_VALUE_STORED) + (lease === NO_LEASE ? 0 : HAS_LEASE_FLAG)
  );
}

function writeStringThenLength(bytes: ByteString): void {
  writer.writeByteString(bytes);
  writer.writeInteger(bytes.length);
}

/** Reads a change. Throws RaftKvError "invalidArgument" if it is malformed. */
export function decodeChange(cursor: MessageCursor): ChangeRecord {
  const [revision, key, kind] = [cursor.readInteger(), cursor.readByteString(), cursor.readInteger()];
  if (kind === NO_PREVIOUS_VERSION) return { revision, key, previousVersion: null };
  const modRevision = revision - cursor.readInteger();
  const createRevision = modRevision - cursor.readInteger();
  const version = cursor.readInteger();
  const lease = kind >= HAS_LEASE_FLAG ? cursor.readBigInt() : NO_LEASE;
  const value = kind % HAS_LEASE_FLAG === PREVIOUS_VALUE_SAME_AS_NEW ? null : cursor.readByteString();
  return { revision, key, previousVersion: { value, createRevision, modRevision, version, lease } };
}
