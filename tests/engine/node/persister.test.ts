import { expect, mock, test } from "bun:test";
import { Persister } from "../../../src/engine/node/persister.ts";
import type { LogWrite, PendingDiskWrites } from "../../../src/engine/raft/batch.ts";
import type { Storage } from "../../../src/engine/storage/storage.ts";
import { append, puts, term } from "../storage/sample-log.ts";

/** Returns a persister, and records its callbacks. */
function persisterOf(store: Storage) {
  const persisted: number[] = [];
  const failures: unknown[] = [];
  const persister = new Persister(
    store,
    (sequence) => persisted.push(sequence),
    (error) => failures.push(error),
  );
  return { persister, persisted, failures };
}

test("P1: successive appends are joined to one write; other writes keep their place", async () => {
  const calls: (readonly LogWrite[])[] = [];
  const store = {
    persist: async ({ writes }: PendingDiskWrites) => void calls.push(writes),
  } as unknown as Storage;
  const { persister, persisted } = persisterOf(store);
  const [first, second, third, fourth] = [puts(1, 2, 1), puts(3, 1, 1), puts(4, 3, 1), puts(6, 1, 2)];
  persister.add({ sequence: 1, hardState: null, writes: [append(...first)] });
  persister.add({ sequence: 2, hardState: null, writes: [append(...second), append(...third)] });
  persister.add({ sequence: 3, hardState: null, writes: [{ kind: "truncate", from: 6 }, append(...fourth)] });
  await persister.waitUntilIdle();
  expect(persisted).toEqual([1, 3]);
  expect(calls).toEqual([
    [append(...first)],
    [append(...second, ...third), { kind: "truncate", from: 6 }, append(...fourth)],
  ]);
});

test("E2: of the groups that share a write, the last term and vote are saved", async () => {
  const persist = mock<Storage["persist"]>(async () => {});
  const { persister } = persisterOf({ persist } as unknown as Storage);
  for (const [at, hardState] of [null, term(1), term(2, 0), null].entries())
    persister.add({ sequence: at + 1, hardState, writes: [] });
  await persister.waitUntilIdle();
  expect(persist.mock.calls.map(([{ hardState }]) => hardState)).toEqual([null, term(2, 0)]);
});

test("P5: after a failed write, neither waiting groups nor later ones are written", async () => {
  const persist = mock(() => Promise.reject(new Error("EIO")));
  const { persister, persisted, failures } = persisterOf({ persist } as unknown as Storage);
  for (const sequences of [[1, 2], [3]]) {
    for (const sequence of sequences) persister.add({ sequence, hardState: term(sequence), writes: [] });
    await persister.waitUntilIdle();
  }
  expect([persist.mock.calls.length, persisted, failures.length]).toEqual([1, [], 1]);
});
