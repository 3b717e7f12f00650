import type { Leases } from "../../leases.ts";
import type { Stamps } from "../stamps.ts";
import type { Revision } from "../../key-version.ts";
import type { QueryableStore } from "../store-queries.ts";
import type { StoreReader } from "../store-reader.ts";

/** The parts of a store that StoreWriter, KeyDeleter and SpaceReclaimer use. */
export interface WritableStore
  extends
    QueryableStore,
    Pick<
      StoreReader,
      | "compactedRevision"
      | "operationCounts"
      | "onKeyValueSizeChange"
      | "maxKeysPerStep"
      | "count"
      | "keyOf"
      | "numericField"
    > {
  readonly leases: Leases;
  readonly stamps: Stamps;
  readonly oldestChangeRevision: Revision;
}
