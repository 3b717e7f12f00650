import type { Retention } from "../../../base/config/retention.ts";
import type { Revision } from "../../kv/key-version.ts";
import type { KvStateMachine } from "../../kv/state-machine.ts";
import type { Clock, Timer } from "../clock.ts";
import type { Node } from "../node.ts";

/** A compaction ends watches that are behind it, so it is not proposed for every revision. */
const REVISION_INTERVAL_MS = 5000;
/** A period is divided into so many intervals, within the limits below. */
const INTERVALS = 10;
const MIN_INTERVAL_MS = 100;
const MAX_INTERVAL_MS = 360_000;

/**
 * Lets the leader compact what is older than the retention. Every member notes when it had which revision, so a new leader
 * continues where the last one stopped. After a start, the first periodic compaction comes a whole period later.
 */
export class AutoCompaction {
  readonly #node: Pick<Node, "status" | "execute">;
  readonly #machine: KvStateMachine;
  readonly #clock: Clock;
  readonly #retention: Retention;
  /** The oldest first. */
  readonly #seen: { readonly atMs: number; readonly revision: Revision }[] = [];
  #timer: Timer | null = null;

  constructor(
    node: Pick<Node, "status" | "execute">,
    machine: KvStateMachine,
    clock: Clock,
    retention: Retention,
  ) {
    this.#node = node;
    this.#machine = machine;
    this.#clock = clock;
    this.#retention = retention;
  }

  start(): void {
    const retention = this.#retention;
    const intervalMs =
      retention.mode === "revision"
        ? REVISION_INTERVAL_MS
        : Math.min(MAX_INTERVAL_MS, Math.max(MIN_INTERVAL_MS, retention.ms / INTERVALS));
    this.#timer = this.#clock.setTimer(intervalMs, () => this.start());
    const revision = this.#oldestKept();
    const { store, clusterInfo } = this.#machine;
    if (revision <= Math.max(1, store.compactedRevision) || clusterInfo.isCorrupt) return;
    // After a refusal, the next interval proposes it again.
    if (this.#node.status().role === "leader")
      void this.#node.execute({ kind: "compact", revision, request: null, routed: null });
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #oldestKept(): Revision {
    const [retention, seen, { revision }] = [this.#retention, this.#seen, this.#machine];
    if (retention.mode === "revision") return revision - retention.revisions;
    const atMs = this.#clock.nowMs();
    seen.push({ atMs, revision });
    const due = seen.findLastIndex((each) => each.atMs <= atMs - retention.ms);
    return seen.splice(0, due + 1).at(-1)?.revision ?? 0;
  }
}
