import { expect, test } from "bun:test";
import type { CommandContent } from "../../../../src/engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { WatchHub } from "../../../../src/engine/watch/watch-hub.ts";
import type { EtcdContext } from "../../../../src/api/etcd/context.ts";
import { joinLockQueueAndWaitUntilFirst } from "../../../../src/api/etcd/locks/queue.ts";
import type { WaitingCall } from "../../../../src/api/etcd/locks/rejoining.ts";

test("L4: a server that is behind gives no lock to a client whose lease has ended meanwhile", async () => {
  const machine = new KvStateMachine();
  const hub = new WatchHub(machine);
  const apply = (content: CommandContent): void => {
    machine.apply(machine.appliedIndex + 1, { ...content, request: null, routed: null } as never);
    hub.onEntriesApplied();
  };
  /** What the other servers have applied, and this one has not. */
  const missing: CommandContent[] = [];
  const access = {
    prepareLinearizableRead: async () => missing.splice(0).forEach(apply),
    write: async (_caller: unknown, content: CommandContent) => {
      apply(content);
      return Buffer.alloc(0);
    },
  };
  const put = { kind: "put", key: "lock/1", value: "", lease: 1n, wantsFormer: false } as const;
  apply({ kind: "grantLease", lease: 1n, ttlSeconds: 10 });
  apply({ kind: "operation", operation: put });
  apply({ kind: "grantLease", lease: 2n, ttlSeconds: 10 });
  const waiting = {
    signal: new AbortController().signal,
    call: { header: () => null },
  } as unknown as WaitingCall;
  const rights = { authorOf: () => "" };
  const turn = joinLockQueueAndWaitUntilFirst(
    { machine, watchHub: hub, access, authorizer: rights } as unknown as EtcdContext,
    waiting,
    "lock",
    2n,
    "",
  );
  await Bun.sleep(1);
  missing.push({ kind: "revokeLease", lease: 2n });
  apply({
    kind: "operation",
    operation: { kind: "delete", range: singleKeyRange("lock/1"), wantsFormer: false },
  });
  expect(await turn).toBeNull();
});
