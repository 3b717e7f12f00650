import {
  OperationHistory,
  type ObservedGetOutcome,
  type HistoryOperation,
  type ObservedPutOutcome,
  type Value,
} from "../../../src/sim/linearizability/history.ts";
import type { GetEnd, PutEnd } from "../../harness/kv-client.ts";

export interface OperationCounts {
  ok: number;
  unknown: number;
  failed: number;
  /** Gets without a reply. */
  unanswered: number;
}

/** Records what all clients did and saw. Times are milliseconds of this process's monotonic clock. */
export class ChaosRecord {
  readonly #history = new OperationHistory();
  /** When puts were acknowledged. */
  readonly acknowledged: number[] = [];
  readonly counts: OperationCounts = { ok: 0, unknown: 0, failed: 0, unanswered: 0 };

  get operations(): readonly HistoryOperation[] {
    return this.#history.operations;
  }

  /** Returns every key that was read or written. */
  keys(): readonly string[] {
    return [...new Set(this.operations.map(({ key }) => key))];
  }

  async put(client: string, key: string, value: string, send: () => Promise<PutEnd>): Promise<PutEnd> {
    const settle = this.#history.beginPut({ client, key, invokedAt: performance.now() }, value);
    const end = await send();
    const completedAt = performance.now();
    this.counts[end] += 1;
    if (end === "ok") this.acknowledged.push(completedAt);
    settle(historyPut(end, completedAt));
    return end;
  }

  async get(client: string, key: string, send: () => Promise<GetEnd>): Promise<GetEnd> {
    const settle = this.#history.beginGet({ client, key, invokedAt: performance.now() });
    const end = await send();
    this.counts[end === null ? "unanswered" : "ok"] += 1;
    settle(historyGet(end, performance.now()));
    return end;
  }
}

function historyPut(end: PutEnd, completedAt: number): ObservedPutOutcome {
  return end === "ok" ? { kind: "ok", completedAt } : { kind: end };
}

function historyGet(end: GetEnd, completedAt: number): ObservedGetOutcome {
  const value: Value | undefined = end?.value;
  return value === undefined ? { kind: "unanswered" } : { kind: "ok", completedAt, value };
}
