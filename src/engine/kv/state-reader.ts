import type { KvStateMachine } from "./state-machine.ts";
import type { StoreReader } from "./store/store-reader.ts";

type ReadableProperty =
  | "appliedIndex"
  | "revision"
  | "timeMs"
  | "size"
  | "auth"
  | "clusterInfo"
  | "lineage"
  | "onCompacting"
  | "isApplying"
  | "isRepetition"
  | "mayHaveForgotten"
  | "freezeWithHistory"
  | "freezeStore";

/** What api/, watch/ and lease/ may use of the state machine. */
export interface StateReader extends Pick<KvStateMachine, ReadableProperty> {
  /** The current store. Installing a snapshot replaces this object. */
  readonly store: StoreReader;
}
