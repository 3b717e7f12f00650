import { expect, test } from "bun:test";
import { ClusterHistorySource } from "../../../src/backup/undo/cluster-history-source.ts";
import { printKeys } from "../../../src/cli/shared/key-listing.ts";
import type { EtcdClient } from "../../../src/client/etcd-client.ts";
import type { HistoryCalls } from "../../../src/client/history.ts";

/** Lists keys that come one on each page, from a store that changes after each page. */
async function listed(...keys: string[]) {
  const revisions: string[] = [];
  const call = async (_: string, { revision }: { revision: number }) => ({
    header: { revision: String(revisions.push(String(revision))) },
    kvs: [{ key: Buffer.from(keys.shift() ?? ""), value: Buffer.from("v"), lease: "0" }],
    more: keys.length > 0,
  });
  const past = new ClusterHistorySource({ call } as unknown as EtcdClient, {} as HistoryCalls);
  const result = await printKeys(past, { range: { start: "", end: null }, revision: null }, false, {});
  return { revisions, text: result.kind === "done" ? String(result.output.stdout) : "" };
}

test("all pages of a listing are read at the revision of the first one", async () => {
  expect((await listed("a", "b", "c")).revisions).toEqual(["0", "1", "1"]);
});

test("a very long key is printed in full, and does not make all lines as long", async () => {
  const long = "b".repeat(10_000);
  const { text } = await listed("a", long, "c");
  expect(text).toContain(`${long}  v`);
  expect(text.length).toBeLessThan(2 * long.length);
});

test("a key cannot reverse the direction of the rest of its line", async () => {
  expect((await listed("a\u202eb\u2067c")).text).toContain(String.raw`a\u202eb\u2067c  v`);
});
