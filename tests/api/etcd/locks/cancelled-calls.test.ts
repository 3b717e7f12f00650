/** All calls with one lease share one key. So the cleanup after a cancelled call must not take the lock from another call. */
import { expect, test } from "bun:test";
import type { EtcdContext } from "../../../../src/api/etcd/context.ts";
import { joinLockQueueAndWaitUntilFirst } from "../../../../src/api/etcd/locks/queue.ts";
import type { CommandContent } from "../../../../src/engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { WatchHub } from "../../../../src/engine/watch/watch-hub.ts";
import type { ServerStream } from "../../../../src/net/grpc/server/streaming-method.ts";

/** Lets every call run until it waits. */
const settle = () => new Promise((resolve) => setImmediate(resolve));

/** A member with the leases 1 and 2, whose writes are applied at once unless the test delays one. */
function newMember() {
  const machine = new KvStateMachine();
  const watchHub = new WatchHub(machine);
  const apply = (content: CommandContent) => {
    machine.apply(machine.appliedIndex + 1, { ...content, request: null, routed: null } as never);
    watchHub.onEntriesApplied();
  };
  for (const lease of [1n, 2n]) apply({ kind: "grantLease", lease, ttlSeconds: 10 });
  const delays: Promise<void>[] = [];
  const access = {
    prepareLinearizableRead: async () => {},
    write: async (_caller: unknown, content: CommandContent) => {
      await delays.shift();
      apply(content);
      return Buffer.alloc(0);
    },
  };
  const authorizer = { authorOf: () => "", check: () => {} };
  const context = { machine, watchHub, access, authorizer } as unknown as EtcdContext;
  return {
    hasKey: (lease: bigint) => Boolean(machine.store.get(`lock/${lease}`)),
    lock(lease: bigint, signal = new AbortController().signal) {
      const stream = { signal, call: {} } as ServerStream;
      return joinLockQueueAndWaitUntilFirst(context, stream, "lock", lease, "").then(
        (entry) => entry?.key,
        (error: Error) => error.message,
      );
    },
    unlock(lease: bigint) {
      const range = singleKeyRange(`lock/${lease}`);
      apply({ kind: "operation", operation: { kind: "delete", range, wantsFormer: false } });
    },
    /** Returns the function that lets the write go on. */
    delayNextWrite() {
      const { promise, resolve } = Promise.withResolvers<void>();
      delays.push(promise);
      return resolve;
    },
  };
}

test("a holder keeps the lock when its repeated call is cancelled", async () => {
  const member = newMember();
  expect(await member.lock(1n)).toBe("lock/1");
  expect(await member.lock(1n, AbortSignal.abort())).toBe("context canceled");
  expect(member.hasKey(1n)).toBe(true);
});

test("a retry keeps the lock when it overtakes the cleanup of the call before it", async () => {
  const member = newMember();
  await member.lock(1n);
  const abort = new AbortController();
  const first = member.lock(2n, abort.signal);
  await settle();
  const finishCleanup = member.delayNextWrite();
  abort.abort();
  await settle();
  member.unlock(1n);
  expect(await member.lock(2n)).toBe("lock/2");
  finishCleanup();
  expect([await first, member.hasKey(2n)]).toEqual(["context canceled", true]);
});

test.each(["before", "after"])(
  "a waiter leaves the queue if it is cancelled %s it has joined",
  async (when) => {
    const member = newMember();
    await member.lock(1n);
    const abort = new AbortController();
    const waiter = member.lock(2n, abort.signal);
    if (when === "after") await settle();
    abort.abort();
    expect([await waiter, member.hasKey(1n), member.hasKey(2n)]).toEqual(["context canceled", true, false]);
  },
);
