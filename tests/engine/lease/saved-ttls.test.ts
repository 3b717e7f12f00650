import { expect, test } from "bun:test";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { KvStateLoader } from "../../../src/engine/kv/state/kv-state-loader.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { LeaseExpiryManager } from "../../../src/engine/lease/lease-clock.ts";
import type { Node } from "../../../src/engine/node/node.ts";
import type { CommandOutcome } from "../../../src/engine/node/pending-proposals.ts";
import { VirtualClock } from "../node/virtual-clock.ts";

const NO_IDS = { request: null, routed: null };

/** A leader whose log is applied at once, unless it is held back. */
class Leader {
  readonly clock = new VirtualClock();
  readonly machine = new KvStateMachine();
  readonly leases: LeaseExpiryManager;
  readonly proposed: Command[] = [];
  isHeld = false;
  readonly #waiting: ((isLost: boolean) => void)[] = [];
  #term = 1;
  #noopIndex = 0;

  constructor() {
    const node = {
      status: () => ({ role: "leader", currentTerm: this.#term, noopIndex: this.#noopIndex }),
      execute: (command: Command) => (this.proposed.push(command), this.put(command)),
    };
    void this.put({ kind: "clusterInfo", change: { kind: "version", version: 4 }, ...NO_IDS });
    this.leases = new LeaseExpiryManager(node as unknown as Node, this.machine, this.clock);
    this.leases.start();
  }

  put(command: Command): Promise<CommandOutcome> {
    const { machine } = this;
    return new Promise((resolve) => {
      this.#waiting.push((isLost) =>
        resolve(
          isLost
            ? { kind: "unknown", why: "" }
            : { kind: "done", result: machine.apply(machine.appliedIndex + 1, command) },
        ),
      );
      if (!this.isHeld) this.release();
    });
  }

  release({ isLost = false } = {}): void {
    this.isHeld = false;
    for (const settle of this.#waiting.splice(0)) settle(isLost);
  }

  grant(lease: bigint, ttlSeconds: number): void {
    void this.put({ kind: "grantLease", lease, ttlSeconds, ...NO_IDS });
  }

  /** The next leader has the whole log, also what is held back. */
  elect(): void {
    this.#term += 1;
    this.#noopIndex = this.machine.appliedIndex + this.#waiting.length;
  }

  async renew(id: bigint): Promise<boolean> {
    return this.leases.renewAndGetTtlSeconds(id) > 0 && ((await this.leases.clearSavedTtl(id)) ?? true);
  }
}

test("W6: a long lease ends although the leader changes every minute, and not early", async () => {
  const leader = new Leader();
  leader.grant(7n, 900);
  let seconds = 0;
  while (leader.machine.store.leases.has(7n) && seconds < 2000) {
    await leader.clock.advance(1000);
    if (++seconds % 62 === 0) leader.elect();
  }
  expect(seconds).toBeGreaterThanOrEqual(900);
  expect(seconds).toBeLessThan(960);
});

test("nothing is saved for a short lease", async () => {
  const leader = new Leader();
  leader.grant(7n, 119);
  await leader.clock.advance(100_000);
  expect([await leader.renew(7n), leader.proposed]).toEqual([true, []]);
});

test("W5: a renewal undoes a saved TTL once, also one of an earlier leader", async () => {
  const leader = new Leader();
  leader.grant(7n, 900);
  await leader.clock.advance(100_000);
  leader.elect();
  expect(leader.leases.remainingSeconds(7n)).toBeWithin(800, 812);
  leader.proposed.length = 0;
  expect([await leader.renew(7n), await leader.renew(7n), leader.proposed.length]).toEqual([true, true, 1]);
  leader.elect();
  expect(leader.leases.remainingSeconds(7n)).toBe(900);
});

test("W5: a renewal waits until a saved TTL on its way is undone, and is not acknowledged if that is unknown", async () => {
  const leader = new Leader();
  leader.grant(7n, 900);
  leader.isHeld = true;
  await leader.clock.advance(31_000);
  const renewal = leader.renew(7n);
  await leader.clock.advance(1);
  leader.release();
  expect([await renewal, leader.machine.store.leases.get(7n)?.remainingSeconds]).toEqual([true, null]);
  await leader.clock.advance(31_000);
  leader.isHeld = true;
  const lost = leader.renew(7n);
  await leader.clock.advance(1);
  leader.release({ isLost: true });
  expect([await lost, await leader.renew(7n)]).toEqual([false, true]);
  expect(leader.machine.store.leases.get(7n)?.remainingSeconds).toBeNull();
});

test("W5: a new leader counts no time before it has applied the entries of the old one", async () => {
  const leader = new Leader();
  leader.grant(7n, 120);
  await leader.clock.advance(115_000);
  leader.isHeld = true;
  void leader.renew(7n);
  await leader.clock.advance(1);
  leader.elect();
  await leader.clock.advance(20_000);
  leader.release();
  await leader.clock.advance(100_000);
  expect(leader.machine.store.leases.has(7n)).toBe(true);
});

test("a saved TTL does not shorten a later lease with the same id", async () => {
  const leader = new Leader();
  leader.grant(7n, 900);
  leader.isHeld = true;
  void leader.put({ kind: "revokeLease", lease: 7n, ...NO_IDS });
  leader.grant(7n, 900);
  await leader.clock.advance(31_000);
  leader.release();
  expect([leader.proposed.length, leader.machine.store.leases.get(7n)?.remainingSeconds]).toEqual([1, null]);
});

test("many leases share their entries", async () => {
  const leader = new Leader();
  const ids = Array.from({ length: 2500 }, (_, at) => BigInt(at + 1));
  for (const id of ids) leader.grant(id, 900);
  await leader.clock.advance(32_000);
  expect([...leader.machine.store.leases.all()].filter((lease) => lease.remainingSeconds === null)).toEqual(
    [],
  );
  expect(await Promise.all(ids.map((id) => leader.renew(id)))).not.toContain(false);
  expect(leader.proposed.length).toBe(6);
});

test("a snapshot has the times as they were when it began", async () => {
  const leader = new Leader();
  leader.grant(7n, 900);
  await leader.clock.advance(31_000);
  const before = { ...leader.machine.store.leases.get(7n) };
  const frozen = leader.machine.openFrozenView();
  await leader.renew(7n);
  const loader = new KvStateLoader(frozen.appliedIndex);
  for (const section of frozen.sections()) expect(loader.loadSectionOrReturnError(section)).toBeNull();
  expect(before).toMatchObject({ grantIndex: 2, remainingSeconds: 870 });
  expect(loader.finish()?.store.leases.get(7n)).toMatchObject(before);
});
