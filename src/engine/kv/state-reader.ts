import type { KvStateMachine } from "./state-machine.ts";
import type { StoreReader } from "./store/store-reader.ts";

type ReadableStateMachineProperty =
  | "appliedIndex"
  | "revision"
  | "clusterTimeMs"
  | "keyCount"
  | "auth"
  | "clusterInfo"
  | "lineage"
  | "onBeforeCompaction"
  | "isApplying"
  | "isDuplicate"
  | "mayHaveEvictedCall"
  | "retryEntryCount"
  | "openFrozenViewWithHistory"
  | "openFrozenViewOfStore";

/** The subset of the state machine that api/, watch/ and lease/ may use. */
export interface StateReader extends Pick<KvStateMachine, ReadableStateMachineProperty> {
  /** The current store. Installing a snapshot replaces this object. */
  readonly store: StoreReader;
}
