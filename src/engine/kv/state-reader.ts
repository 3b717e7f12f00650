import type { KvStateMachine } from "./state-machine.ts";
import type { StoreReader } from "./store/store-reader.ts";

type Readable =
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
export interface StateReader extends Pick<KvStateMachine, Readable> {
  /** A snapshot from a leader replaces it. */
  readonly store: StoreReader;
}
