/** All calls with one lease share one key. So the cleanup after a cancelled call must not take the lock from another call. */
import { expect, test } from "bun:test";
import type { EtcdContext } from "../../../../src/api/etcd/context.ts";
import { joinLockQueueAndWaitUntilFirst } from "../../../../src/api/etcd/locks/queue.ts";
import type { WaitingCall } from "../../../../src/api/etcd/locks/rejoining.ts";
import type { StoreCaller } from "../../../../src/api/calls/store-access.ts";
import { encodeMessage } from "../../../../src/base/protobuf/message-writer.ts";
import type { CommandContent } from "../../../../src/engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import type { CachedResponse } from "../../../../src/engine/kv/retries/remembered-calls.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { WatchHub } from "../../../../src/engine/watch/watch-hub.ts";
import { GrpcError, STATUS } from "../../../../src/net/grpc/status.ts";

const CANCELLED = new GrpcError(STATUS.cancelled, "context canceled");

/** Lets every call run until it waits. */
const settle = () => new Promise((resolve) => setImmediate(resolve));

/** A member with the leases 1 and 2, whose writes are applied at once unless the test delays them. */
function newMember() {
  const machine = new KvStateMachine();
  const watchHub = new WatchHub(machine);
  const apply = (content: CommandContent) => {
    const command = { request: null, routed: null, ...content };
    const result = machine.apply(machine.appliedIndex + 1, command as never);
    watchHub.onEntriesApplied();
    return result;
  };
  for (const lease of [1n, 2n]) apply({ kind: "grantLease", lease, ttlSeconds: 10 });
  const delays: (Promise<void> | undefined)[] = [];
  const routeWrite = async (_caller: unknown, content: CommandContent) => {
    await delays.shift();
    return { kind: "done", result: apply(content) };
  };
  const access = {
    prepareLinearizableRead: async () => {},
    routeWrite,
    write: async (caller: unknown, content: CommandContent) => {
      const { result } = await routeWrite(caller, content);
      const { revision, response } = (result as unknown as { answer: CachedResponse }).answer;
      return Buffer.concat([
        encodeMessage([[1, encodeMessage([[3, revision]])]]),
        Buffer.from(response, "latin1"),
      ]);
    },
  };
  const authorizer = {
    authorOf: () => "",
    check: ({ header }: StoreCaller) => {
      if (header("token") === "expired") throw new GrpcError(STATUS.unauthenticated, "invalid auth token");
    },
  };
  const context = { machine, watchHub, access, authorizer } as unknown as EtcdContext;
  return {
    machine,
    access,
    hasKey: (lease: bigint) => Boolean(machine.store.get(`lock/${lease}`)),
    lock(
      lease: bigint,
      signal = new AbortController().signal,
      token = "valid",
      pingClient = (onAnswer: () => void) => onAnswer(),
    ) {
      const header = (name: string) => (name === "token" ? token : null);
      const waiting = { signal, call: { header, pingClient, connection: {} } } as unknown as WaitingCall;
      return joinLockQueueAndWaitUntilFirst(context, waiting, "lock", lease, "").then(
        (entry) => entry?.key ?? "no key",
        (error: Error) => error.message,
      );
    },
    unlock(lease: bigint) {
      const range = singleKeyRange(`lock/${lease}`);
      apply({ kind: "operation", operation: { kind: "delete", range, wantsFormer: false } });
    },
    /** Delays the write that follows the next `skipped` ones. Returns the function that lets it go on. */
    delayWrite(skipped = 0) {
      const { promise, resolve } = Promise.withResolvers<void>();
      delays[skipped] = promise;
      return resolve;
    },
  };
}

test("a holder keeps the lock when its repeated call is cancelled", async () => {
  const member = newMember();
  expect(await member.lock(1n)).toBe("lock/1");
  expect(await member.lock(1n, AbortSignal.abort(CANCELLED))).toBe("context canceled");
  expect(member.hasKey(1n)).toBe(true);
});

test("W12: an older key that is not in the queue does not let a cancelled call take the lock from its holder", async () => {
  const member = newMember();
  const operation = { kind: "put", key: "lock/data", value: "", lease: 2n, wantsFormer: false } as const;
  await member.access.write(null, { kind: "operation", operation });
  expect(await member.lock(1n)).toBe("lock/1");
  expect(await member.lock(1n, AbortSignal.abort(CANCELLED))).toBe("context canceled");
  expect(member.hasKey(1n)).toBe(true);
});

test("a retry keeps the lock when it overtakes the cleanup of the call before it", async () => {
  const member = newMember();
  await member.lock(1n);
  const abort = new AbortController();
  const first = member.lock(2n, abort.signal);
  await settle();
  const finishCleanup = member.delayWrite();
  abort.abort(CANCELLED);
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
    abort.abort(CANCELLED);
    expect([await waiter, member.hasKey(1n), member.hasKey(2n)]).toEqual(["context canceled", true, false]);
  },
);

test("a cancelled call leaves no key on a free lock", async () => {
  const member = newMember();
  expect([await member.lock(1n, AbortSignal.abort(CANCELLED)), member.hasKey(1n)]).toEqual([
    "context canceled",
    false,
  ]);
});

test("a waiter leaves no key if its turn comes just after it is cancelled", async () => {
  const member = newMember();
  await member.lock(1n);
  const abort = new AbortController();
  const waiter = member.lock(2n, abort.signal);
  await settle();
  abort.abort(CANCELLED);
  member.unlock(1n);
  expect([await waiter, member.hasKey(2n)]).toEqual(["context canceled", false]);
});

test.each([0, 1, 2, 3, 4])(
  "a retry beside a cancelled call gets the lock and keeps it, with write %d late",
  async (late) => {
    const member = newMember();
    const finishWrite = member.delayWrite(late);
    const cancelled = member.lock(1n, AbortSignal.abort(CANCELLED));
    const retry = member.lock(1n);
    await settle();
    finishWrite();
    await cancelled;
    expect([await retry, member.hasKey(1n)]).toEqual(["lock/1", true]);
  },
);

test("a call whose token has expired does not take the lock from a later call", async () => {
  const member = newMember();
  await member.lock(1n);
  const stale = member.lock(2n, undefined, "expired");
  await settle();
  const finishCleanup = member.delayWrite();
  member.unlock(1n);
  await settle();
  expect(await member.lock(2n)).toBe("lock/2");
  finishCleanup();
  expect([await stale, member.hasKey(2n)]).toEqual(["invalid auth token", true]);
});

test("a holder's repeated call adds no revision, as in etcd", async () => {
  const member = newMember();
  await member.lock(1n);
  const { revision } = member.machine;
  expect([await member.lock(1n), await member.lock(1n), member.machine.revision]).toEqual([
    "lock/1",
    "lock/1",
    revision,
  ]);
});

test.each([
  [{ kind: "diskFull", isOfLeader: true }, "database space exceeded"],
  [{ kind: "overloaded" }, "too many requests"],
  [{ kind: "timedOut", refusal: null }, "request timed out"],
])(
  "a repeated call whose claim ends as %j fails with the cause, and the key stays",
  async (outcome, cause) => {
    const member = newMember();
    await member.lock(1n);
    member.access.routeWrite = async () => outcome as never;
    expect([await member.lock(1n), member.hasKey(1n)]).toEqual([expect.stringContaining(cause), true]);
  },
);
