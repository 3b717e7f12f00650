import { expect, test } from "bun:test";
import type { Clock, Timer } from "../../../src/base/clock.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { NodeCluster, put } from "./node-cluster.ts";

/** The clock of one member. It follows the cluster's clock until a test disturbs it. */
class FaultyClock implements Clock {
  readonly #shared: Clock;
  #offsetMs = 0;
  #stoppedAtMs: number | null = null;
  readonly #overdue = new Set<() => void>();

  constructor(shared: Clock) {
    this.#shared = shared;
  }

  nowMs(): number {
    return this.#stoppedAtMs ?? this.#shared.nowMs() + this.#offsetMs;
  }

  setTimer(delayMs: number, action: () => void): Timer {
    const timer = this.#shared.setTimer(delayMs, () => {
      if (this.#stoppedAtMs === null) action();
      else this.#overdue.add(action);
    });
    return {
      cancel: () => {
        timer.cancel();
        this.#overdue.delete(action);
      },
    };
  }

  defer(action: () => void): void {
    this.#shared.defer(action);
  }

  stop(): void {
    this.#stoppedAtMs = this.nowMs();
  }

  /** Runs on from `jumpMs` after the time that the clock shows. */
  resume(jumpMs: number): void {
    this.#offsetMs = this.nowMs() + jumpMs - this.#shared.nowMs();
    this.#stoppedAtMs = null;
    for (const action of this.#overdue) action();
    this.#overdue.clear();
  }
}

async function write(cluster: NodeCluster, id: MemberId, value: string): Promise<void> {
  expect(await cluster.finish(cluster.node(id).execute(put("k", value)))).toMatchObject({ kind: "done" });
}

test.each([
  ["does not show the pause, as in a suspended machine", 0],
  ["jumps by a second", 1000],
  ["jumps by a day", 86_400_000],
])("L5: a leader that was deposed during a pause serves nothing if its clock %s", async (_, jumpMs) => {
  const cluster = new NodeCluster(3);
  const clock = new FaultyClock(cluster.clock);
  cluster.ownClocks.set(0, clock);
  const paused = await cluster.restart(0);
  await cluster.until(() => cluster.isReady(0));
  await write(cluster, 0, "old");

  clock.stop();
  cluster.isolate(0);
  await cluster.clock.advance(1000);
  await write(cluster, cluster.isReady(1) ? 1 : 2, "new");

  clock.resume(jumpMs);
  expect(paused.status().role).toBe("leader");
  const staleWrite = paused.execute(put("k", "stale"));
  expect((await cluster.finish(paused.awaitLinearizableRead())).kind).toBe("notLeader");
  cluster.heal();
  expect((await cluster.finish(staleWrite)).kind).not.toBe("done");

  await cluster.until(() => paused.status().leaderId !== null);
  for (const node of cluster.nodes.values()) {
    expect(await cluster.finish(node.awaitLinearizableRead())).toEqual({ kind: "ready" });
    expect(node.get("k")).toBe("new");
  }
  expect(cluster.failures).toEqual([]);
});
