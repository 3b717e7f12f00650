import { expect, test } from "bun:test";
import { CompactedRevisionHashes } from "../../../../src/api/etcd/cluster/compaction-hashes.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { put } from "../../../engine/kv/command-arbitrary.ts";
import { applyAll } from "../../../engine/kv/machines.ts";
import { tidy } from "../../../engine/kv/stores.ts";

function member(value: string = "v") {
  const machine = new KvStateMachine();
  machine.setInitialClusterVersion(4);
  const hashes = new CompactedRevisionHashes(machine, new FairScheduler());
  machine.onBeforeCompaction = (revision) => hashes.saveHashBeforeCompaction(revision, true);
  applyAll(
    machine,
    Array.from("aabacbadefghijklmn", (key) => put(key, value)),
  );
  const compact = (...revisions: number[]): void => {
    for (const revision of revisions)
      applyAll(machine, [{ kind: "compact", revision, request: null, routed: null }]);
    tidy(machine.store);
  };
  return { store: machine.store, hashes, compact };
}

test("the hashes of compactions are those of etcd 3.7.4, and refused compactions change none", async () => {
  const { store, hashes, compact } = member();
  compact(4, 6, 6, 5, 9, 100);
  expect(await Promise.all([4, 6, 9, 5, 100].map(async (revision) => hashes.savedHashAt(revision)))).toEqual([
    { hash: 2085785225, compactedRevision: 0 },
    { hash: 882627895, compactedRevision: 4 },
    { hash: 175608190, compactedRevision: 6 },
    undefined,
    undefined,
  ]);
  expect(store.usage.pinCount).toBe(0);
});

test("ten hashes are kept, and a stop ends their computation", async () => {
  const { store, hashes, compact } = member();
  compact(2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12);
  hashes.stop();
  expect([await hashes.savedHashAt(2), await hashes.savedHashAt(3), await hashes.savedHashAt(12)]).toEqual([
    undefined,
    null,
    null,
  ]);
  expect(store.usage.pinCount).toBe(0);
});

test("a large store reads nothing, and keeps an answer that was valid until the compaction", async () => {
  const { store, hashes, compact } = member("v".repeat(1_200_000));
  const answer = { hash: 7, compactedRevision: 0 };
  for (const revision of [4, 6]) hashes.cacheHashKvResult(store, revision, answer);
  compact(4, 6);
  expect(store.usage.pinCount).toBe(0);
  expect([await hashes.savedHashAt(4), await hashes.savedHashAt(6)]).toEqual([answer, undefined]);
});
