import { setImmediate } from "node:timers/promises";
import { RaftKvError } from "../../../src/base/errors.ts";
import { MIN_SERVING_CLUSTER_VERSION } from "../../../src/engine/kv/cluster-version.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { DiskSpace } from "../../../src/engine/node/maintenance/disk-space.ts";
import type { NodeEvent } from "../../../src/engine/node/node-event.ts";
import type { NodeContext } from "../../../src/engine/node/node-parts.ts";
import { FakeStorage } from "./fake-storage.ts";
import { VirtualClock } from "./virtual-clock.ts";

/** The surroundings of a single object of a node. A subclass adds what that object needs, such as parts of the core. */
export class FakeContext {
  readonly clock = new VirtualClock();
  readonly storage = new FakeStorage(this.clock);
  readonly diskSpace = new DiskSpace(this.clock);
  readonly machine = new KvStateMachine();
  readonly raftOptions = {};
  readonly events: NodeEvent["kind"][] = [];
  readonly failures: unknown[] = [];
  wakes = 0;
  readonly onEvent = ({ kind }: NodeEvent): void => void this.events.push(kind);
  readonly fail = (error: unknown): void => void this.failures.push(error);
  readonly wake = (): void => void (this.wakes += 1);

  constructor() {
    this.machine.setInitialClusterVersion(MIN_SERVING_CLUSTER_VERSION);
  }

  get context(): NodeContext {
    return this as unknown as NodeContext;
  }

  /** Lets time pass, and runs the callbacks of all settled promises before and after. */
  async pass(durationMs: number): Promise<void> {
    await setImmediate();
    await this.clock.advance(durationMs);
    await setImmediate();
  }

  /** Lets time pass. Returns the value of the promise, the code of its error, or "pending". */
  async outcomeOf(promise: Promise<unknown>, afterMs = 0): Promise<unknown> {
    const settled = promise.catch((error: unknown) => (error instanceof RaftKvError ? error.code : error));
    await this.pass(afterMs);
    return Promise.race([settled, Promise.resolve("pending")]);
  }
}
