import { assert, requireDefined } from "../../../src/base/assert.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { ManualCluster, type Message } from "../../../src/sim/scenario/cluster.ts";
import type { ManualServer } from "../../../src/sim/scenario/manual-server.ts";

/** A cluster that can also run by itself. */
export class TestCluster extends ManualCluster {
  /** How often the disk of a leader became full. */
  fullLeaders = 0;

  override fillDisk(id: MemberId): void {
    if (this.server(id).status.role === "leader") this.fullLeaders += 1;
    super.fillDisk(id);
  }

  /** Reports a message as lost to its sender, but still delivers it later. */
  expire(message: Message): void {
    this.reportCallLost(message.call);
  }

  isolate(id: MemberId): void {
    this.partition([id]);
  }

  /** Delivers all messages and completes all writes until there are no more. */
  settle(): void {
    for (let round = 0; round < 1000; round += 1) {
      for (const { id, disk } of this.runningServers) if (disk.canFlush) this.persist(id);
      const [next] = this.inFlightMessages;
      if (next === undefined && this.runningServers.every(({ disk }) => !disk.canFlush)) return;
      for (const message of this.inFlightMessages) this.deliver(message);
    }
    assert(false, "the servers keep sending messages without any time passing");
  }

  /** Advances the time of all servers. Messages and writes take no time. */
  run(ticks: number): void {
    for (let i = 0; i < ticks; i += 1) {
      for (const { id } of this.runningServers) this.tick(id);
      this.settle();
    }
  }

  /** Runs until the condition holds, and returns how many ticks that took. */
  runUntil(condition: () => boolean, maxTicks: number): number {
    for (let ticks = 0; ticks < maxTicks; ticks += 1) {
      if (condition()) return ticks;
      this.run(1);
    }
    assert(condition(), `the condition does not hold after ${maxTicks} ticks`);
    return maxTicks;
  }

  /** Runs until there is a leader whose no-op is committed. */
  elect(): ManualServer {
    const ready = (): boolean => {
      const { leader } = this;
      return leader !== null && leader.status.commitIndex >= (leader.status.noopIndex ?? Infinity);
    };
    this.runUntil(ready, 400);
    return requireDefined(this.leader, "a leader");
  }
}
