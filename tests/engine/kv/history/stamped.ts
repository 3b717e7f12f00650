/** A state machine whose commands pass through their encoding, with times and authors. */
import {
  decodeForApplying,
  encodeCommand,
  withCommandTimestamp,
} from "../../../../src/engine/kv/commands/command-codec.ts";
import type { Command, CommandContent } from "../../../../src/engine/kv/commands/command.ts";
import { readChangesPage, type HistoryVisibility } from "../../../../src/engine/kv/history/changes-page.ts";
import type { HistoryChange, ChangesQuery } from "../../../../src/engine/kv/history/history-types.ts";
import type { KeyRange } from "../../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { DEFAULT_STORE_TUNING } from "../../../../src/engine/kv/store/tuning.ts";

export class Stamped extends KvStateMachine {
  constructor(version = 3) {
    super(undefined, { ...DEFAULT_STORE_TUNING, segmentBytes: 2048, stepKeys: 16 });
    this.setInitialClusterVersion(version);
  }

  /** `timeMs` 0: the leader is of an earlier release. */
  run(content: CommandContent, timeMs: number, author?: string, routed: Command["routed"] = null): void {
    const bytes = encodeCommand({ ...content, request: null, routed } as Command, routed, author);
    this.apply(
      this.appliedIndex + 1,
      decodeForApplying(timeMs === 0 ? bytes : withCommandTimestamp(bytes, timeMs)),
    );
  }

  put(key: string, value: string, timeMs: number, author = "10.0.0.1"): void {
    this.run({ kind: "put", key, value }, timeMs, author);
  }

  delete(range: KeyRange, timeMs: number, author = "10.0.0.1"): void {
    this.run({ kind: "operation", operation: { kind: "delete", range, wantsFormer: false } }, timeMs, author);
  }

  compact(revision: number): void {
    this.run({ kind: "compact", revision }, 1);
    while (this.store.spaceReclaimer.reclaimStep(true) !== null);
  }

  /** Returns the changes of all pages. */
  changes(query: ChangesQuery, sight?: HistoryVisibility): HistoryChange[] {
    const all: HistoryChange[] = [];
    let cursor = query.cursor ?? "";
    do {
      const page = runAllSteps(readChangesPage(this.store, { ...query, cursor }, sight));
      all.push(...page.changes);
      cursor = page.cursor;
    } while (cursor !== "");
    return all;
  }
}
