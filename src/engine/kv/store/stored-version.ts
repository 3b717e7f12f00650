import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyVersion, LeaseId, Revision } from "../key-version.ts";
import type { KeyTable } from "./key-table.ts";
import type { SegmentSet } from "./segment-set.ts";
import type { ValueSegment } from "./value-segment.ts";
import {
  CREATE,
  KEY,
  LENGTH,
  MOD,
  OFFSET,
  VERSION,
  type VersionId,
  type VersionTable,
} from "./version-table.ts";

/** What a store consists of. */
export interface Tables {
  readonly keys: KeyTable;
  readonly versions: VersionTable;
  readonly segments: SegmentSet;
}

const scratch = Buffer.allocUnsafeSlow(64 * 1024);

/** A copy of a row. Its value is read when it is asked for: in the same turn, or under a pin. */
export class StoredVersion implements KeyVersion {
  readonly key: ByteString;
  readonly createRevision: Revision;
  readonly modRevision: Revision;
  readonly version: number;
  readonly lease: LeaseId;
  readonly valueLength: number;
  readonly valueChecksum: number;
  readonly id: VersionId;
  readonly #segment: ValueSegment;
  readonly #offset: number;

  /** `key` spares creating the string. */
  constructor({ keys, versions, segments }: Tables, id: VersionId, key?: ByteString) {
    this.key = key ?? keys.text(versions.get(id, KEY));
    this.createRevision = versions.wide(id, CREATE);
    this.modRevision = versions.wide(id, MOD);
    this.version = versions.wide(id, VERSION);
    this.lease = versions.lease(id);
    this.valueLength = versions.get(id, LENGTH);
    this.valueChecksum = versions.checksum(id);
    this.id = id;
    this.#segment = segments.segmentOf(id);
    this.#offset = versions.get(id, OFFSET);
  }

  get value(): ByteString | null {
    if (this.version === 0) return null;
    const bytes = this.valueLength <= scratch.length ? scratch : Buffer.allocUnsafe(this.valueLength);
    this.readValue(bytes, 0);
    return bytes.toString("latin1", 0, this.valueLength);
  }

  readValue(target: Buffer, at: number): void {
    this.#segment.readValue(target, at, this.valueLength, this.#offset, this.valueChecksum);
  }
}
