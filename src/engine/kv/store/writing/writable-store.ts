import type { Leases } from "../../leases.ts";
import type { Stamps } from "../stamps.ts";
import type { Revision } from "../../key-version.ts";
import type { QueriedStore } from "../store-queries.ts";
import type { StoreReader } from "../store-reader.ts";

/** The parts of a store that the writer and the reclaimer use. */
export interface WritableStore
  extends
    QueriedStore,
    Pick<
      StoreReader,
      "compactedRevision" | "counts" | "onResize" | "stepKeys" | "count" | "keyOf" | "numericField"
    > {
  readonly leases: Leases;
  readonly stamps: Stamps;
  readonly historyStart: Revision;
}
