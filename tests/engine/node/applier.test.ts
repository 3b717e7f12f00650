import { expect, spyOn, test } from "bun:test";
import { encodeCommand } from "../../../src/engine/kv/command-codec.ts";
import { Applier } from "../../../src/engine/node/applier.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { machineAfter } from "../kv/machines.ts";
import { FakeContext } from "./fake-context.ts";
import { put } from "./node-cluster.ts";

test("a long entry takes several turns, and the next one begins in a turn of its own", () => {
  const node = new FakeContext();
  const command = put("a", "1");
  const result = machineAfter([]).apply(1, command);
  spyOn(node.machine, "begin").mockReturnValue(null);
  spyOn(node.machine, "resume").mockReturnValue(result);
  const payload = { kind: "command", command: encodeCommand(command) } as const;
  const entries = [1, 2].map((index): Entry => ({ index, term: 1, payload }));
  const applied: number[] = [];
  const applier = new Applier(node.context, ({ index }) => applied.push(index) > 0);
  const turns = [entries, [], [], []].map((committed) => {
    applier.apply(committed);
    return applied.splice(0);
  });
  expect([turns, applier.hasMore]).toEqual([[[], [1], [], [2]], false]);
});
