import { expect, test } from "bun:test";
import { EarlierIncarnationError } from "../../../../src/engine/storage/rebuild/damage.ts";
import { ledByServer0 } from "../node-cluster.ts";

test("P18: files of an earlier incarnation do not help a member to a majority", async () => {
  const cluster = await ledByServer0(3);
  cluster.isolate(1);
  void cluster.node(0).changeConfiguration({ kind: "reincarnate", id: 1 });
  const { configurationIndex, currentTerm } = cluster.node(0).status();
  await cluster.until(() => cluster.node(2).status().commitIndex === configurationIndex);
  expect(cluster.node(2).status().configuration[1]?.incarnation).toBe(configurationIndex);
  cluster.heal();
  cluster.isolate(0);
  await cluster.until(() => cluster.failures.length > 0);
  expect(cluster.failures).toEqual([expect.any(EarlierIncarnationError)]);
  expect([1, 2].map((id) => cluster.node(id).currentTerm)).toEqual([currentTerm, currentTerm]);
});

test("P18: a leader retires neither its own files, nor those that its majority needs", async () => {
  const leader = (await ledByServer0(2)).node(0);
  const retire = (id: number) => leader.changeConfiguration({ kind: "reincarnate", id });
  expect([await retire(0), await retire(1)]).toMatchObject([{ why: "member" }, { why: "noQuorum" }]);
});
