import { expect, spyOn, test } from "bun:test";
import { CORRUPT_ALARM } from "../../../src/engine/kv/cluster-info.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { LeaseExpiryManager } from "../../../src/engine/lease/lease-clock.ts";
import type { Node } from "../../../src/engine/node/node.ts";
import type { CommandOutcome } from "../../../src/engine/node/pending-proposals.ts";
import { VirtualClock } from "../node/virtual-clock.ts";

const NO_IDS = { request: null, routed: null };

/** A leader that applies commands at once, or loses them. */
class Leader {
  readonly clock = new VirtualClock();
  readonly machine = new KvStateMachine();
  losesCommands = false;
  /** The log after the applied entry; null: commands are applied at once. */
  waiting: Command[] | null = null;
  role = "leader";
  term = 1;
  readonly leases: LeaseExpiryManager;

  constructor() {
    const node = {
      status: () => ({
        role: this.role,
        currentTerm: this.term,
        lastLogIndex: this.machine.appliedIndex + (this.waiting?.length ?? 0),
      }),
      entryAt: (index: number) => {
        const command = encodeCommand(this.waiting?.[index - this.machine.appliedIndex - 1] as Command);
        return { payload: { kind: "command", command } };
      },
      execute: (command: Command) => Promise.resolve(this.put(command)),
    };
    this.leases = new LeaseExpiryManager(node as unknown as Node, this.machine, this.clock);
    this.leases.start();
  }

  put(command: Command): CommandOutcome {
    this.waiting?.push(command);
    if (this.losesCommands || this.waiting !== null) return { kind: "unknown", why: "" };
    return { kind: "done", result: this.machine.apply(this.machine.appliedIndex + 1, command) };
  }

  applyWaiting(): void {
    const commands = this.waiting ?? [];
    this.waiting = null;
    for (const command of commands) this.put(command);
  }

  grant(lease: bigint, ttlSeconds: number): void {
    this.put({ kind: "grantLease", lease, ttlSeconds, ...NO_IDS });
  }

  get leaseCount(): number {
    return this.machine.store.leases.size;
  }
}

test("W5: a lease lives as long as it is renewed", async () => {
  const leader = new Leader();
  leader.grant(7n, 2);
  for (let i = 0; i < 5; i += 1) {
    await leader.clock.advance(1500);
    expect(leader.leases.renewAndGetTtlSeconds(7n)).toBe(2);
  }
  await leader.clock.advance(3000);
  expect(leader.leaseCount).toBe(0);
});

test("W6: a lease that has ended cannot be renewed, and its revocation is proposed until it has succeeded", async () => {
  const leader = new Leader();
  leader.grant(7n, 2);
  leader.losesCommands = true;
  await leader.clock.advance(3000);
  expect(leader.leases.renewAndGetTtlSeconds(7n)).toBe(0);
  expect(leader.leaseCount).toBe(1);
  leader.losesCommands = false;
  await leader.clock.advance(1000);
  expect(leader.leaseCount).toBe(0);
});

test("W5: a new leader gives a lease its whole time again", async () => {
  const leader = new Leader();
  leader.grant(7n, 4);
  await leader.clock.advance(3000);
  leader.term += 1;
  await leader.clock.advance(3000);
  expect(leader.leases.remainingSeconds(7n)).toBeGreaterThan(0);
});

test("a lease that is granted again with the same id has its whole time", async () => {
  const leader = new Leader();
  leader.grant(7n, 2);
  await leader.clock.advance(1600);
  leader.put({ kind: "revokeLease", lease: 7n, ...NO_IDS });
  leader.grant(7n, 60);
  await leader.clock.advance(3000);
  expect(leader.leaseCount).toBe(1);
});

test.each([
  ["a client's revocation", true],
  ["an expiry whose outcome is unknown", false],
])("W5: an expiry behind %s does not revoke a newer lease with the same id", async (_, isByClient) => {
  const leader = new Leader();
  leader.grant(7n, 2);
  leader.waiting = [];
  if (isByClient) leader.put({ kind: "revokeLease", lease: 7n, ...NO_IDS });
  else await leader.clock.advance(2500);
  leader.grant(7n, 60);
  await leader.clock.advance(4000);
  leader.applyWaiting();
  expect(leader.machine.store.leases.get(7n)?.ttlSeconds).toBe(60);
});

test("W5: a renewal waits for entries only if its lease is missing, or one of them revokes it", () => {
  const leader = new Leader();
  for (const id of [7n, 8n]) leader.grant(id, 2);
  leader.waiting = [];
  leader.put({ kind: "put", key: "k", value: "v", ...NO_IDS });
  expect(leader.leases.canRenewBeforeLogIsApplied([8n])).toBe(true);
  leader.put({ kind: "revokeLease", lease: 8n, ...NO_IDS });
  leader.grant(9n, 2);
  expect([7n, 8n, 9n].map((id) => leader.leases.canRenewBeforeLogIsApplied([7n, id]))).toEqual([
    true,
    false,
    false,
  ]);
});

test("W5: a stalled process reads the renewals in its sockets before it ends leases", async () => {
  const leader = new Leader();
  for (const id of [7n, 8n]) leader.grant(id, 2);
  await leader.clock.advance(600);
  leader.clock.stall(5000);
  await leader.clock.advance(0);
  expect(leader.leases.renewAndGetTtlSeconds(7n)).toBe(2);
  await leader.clock.advance(1500);
  expect([7n, 8n].map((id) => leader.machine.store.leases.has(id))).toEqual([true, false]);
});

test("I3: leases that end together are revoked without a pause, and leave room for the writes of clients", async () => {
  const clock = new VirtualClock();
  const machine = new KvStateMachine();
  const grant = { kind: "grantLease", lease: 0n, ttlSeconds: 2, ...NO_IDS } as const;
  for (let index = 1; index <= 5000; index += 1) machine.apply(index, grant);
  const waiting: (() => void)[] = [];
  const put = (command: Command): Promise<CommandOutcome> =>
    new Promise((resolve) => {
      waiting.push(() => {
        resolve({ kind: "done", result: machine.apply(machine.appliedIndex + 1, command) });
      });
    });
  const node = { status: () => ({ role: "leader", currentTerm: 1 }), execute: put };
  new LeaseExpiryManager(node as unknown as Node, machine, clock).start();
  await clock.advance(3000);
  expect(waiting.length).toBeLessThanOrEqual(1000);
  // No check runs in between.
  for (let turns = 0; turns < 10; turns += 1) {
    for (const apply of waiting.splice(0)) apply();
    await clock.advance(1);
    expect(waiting.length).toBeLessThanOrEqual(1000);
  }
  expect(machine.store.leases.size).toBe(0);
});

test("W6: a lease ends exactly after its time, and a missing one has no time", async () => {
  const leader = new Leader();
  for (const id of [7n, 8n]) leader.grant(id, 2);
  leader.leases.renewAndGetTtlSeconds(7n);
  await leader.clock.advance(100);
  leader.leases.renewAndGetTtlSeconds(8n);
  expect([7n, 8n, 9n].map((id) => leader.leases.remainingSeconds(id))).toEqual([1, 2, 0]);
  await leader.clock.advance(2000);
  expect([
    leader.leaseCount,
    leader.leases.renewAndGetTtlSeconds(7n),
    leader.leases.renewAndGetTtlSeconds(8n),
  ]).toEqual([1, 0, 0]);
});

test("W5: a new leader counts from the beginning even before its first check", async () => {
  const leader = new Leader();
  leader.grant(7n, 4);
  await leader.clock.advance(3000);
  leader.term += 1;
  expect(leader.leases.remainingSeconds(7n)).toBe(4);
});

test("W5: neither a follower nor a stopped server revokes leases", async () => {
  const [follower, stopped] = [new Leader(), new Leader()];
  follower.role = "follower";
  stopped.leases.stop();
  for (const server of [follower, stopped]) {
    server.grant(7n, 1);
    await server.clock.advance(3000);
    expect(server.leaseCount).toBe(1);
  }
});

const ttlOf = (id: number): number => 2 + ((id * 7) % 10);

test("W6: each of many leases ends at its own time, whatever was renewed or revoked", async () => {
  const leader = new Leader();
  const ids = Array.from({ length: 5000 }, (_, at) => at + 1);
  for (const id of ids) leader.grant(BigInt(id), ttlOf(id));
  await leader.clock.advance(1000);
  for (const id of ids) {
    if (id % 3 === 0) leader.put({ kind: "revokeLease", lease: BigInt(id), ...NO_IDS });
    if (id % 3 === 1) leader.leases.renewAndGetTtlSeconds(BigInt(id));
  }
  await leader.clock.advance(5200);
  // Times began at the first check, after half a second, or at the renewal.
  const left = ids.filter((id) => id % 3 !== 0 && ttlOf(id) > 5);
  expect([...leader.machine.store.leases.all()].map(({ id }) => Number(id))).toEqual(left);
});

test("only a renewal that succeeds is counted", () => {
  const leader = new Leader();
  leader.grant(7n, 2);
  expect([leader.leases.renewAndGetTtlSeconds(7n), leader.leases.renewAndGetTtlSeconds(8n)]).toEqual([2, 0]);
  expect(leader.leases.renewalAndExpiryCounts.renewed).toBe(1);
});

test("W5: a server that no longer leads does not promise that a renewal will be honoured", async () => {
  const leader = new Leader();
  leader.grant(7n, 2);
  leader.leases.renewAndGetTtlSeconds(7n);
  expect(leader.leases.clearSavedTtl(7n)).toBeNull();
  leader.role = "follower";
  expect(await leader.leases.clearSavedTtl(7n)).toBe(false);
});

test("no revocation is proposed until a CORRUPT alarm is disarmed", async () => {
  const leader = new Leader();
  const alarm = { member: "1", type: CORRUPT_ALARM };
  leader.put({ kind: "clusterInfo", change: { kind: "version", version: 2 }, ...NO_IDS });
  leader.grant(7n, 2);
  leader.put({ kind: "clusterInfo", change: { kind: "alarm", alarm, isActive: true }, ...NO_IDS });
  const propose = spyOn(leader, "put");
  await leader.clock.advance(3000);
  expect(propose).not.toHaveBeenCalled();
  leader.put({ kind: "clusterInfo", change: { kind: "alarm", alarm, isActive: false }, ...NO_IDS });
  await leader.clock.advance(500);
  expect(leader.leaseCount).toBe(0);
});
