import { expect, test } from "bun:test";
import { ClusterHistorySource } from "../../../src/backup/undo/cluster-history-source.ts";
import { keyTableLines } from "../../../src/cli/shared/key-listing.ts";
import type { EtcdClient } from "../../../src/client/commands/etcd-client.ts";
import type { ChangeHistoryApi } from "../../../src/client/commands/history.ts";

/** Returns a cluster whose keys come one on each page, and that changes after each page. `revisions` gets those that are asked for. */
function clusterOf(keys: readonly string[], revisions: number[]): ClusterHistorySource {
  const call = async (_: string, request: { key: Buffer; revision: number }) => {
    const [first = "", next] = keys.filter((key) => key >= request.key.toString());
    return {
      header: { revision: String(revisions.push(request.revision)) },
      kvs: [{ key: Buffer.from(first), value: Buffer.from("v"), lease: "0" }],
      more: next !== undefined,
    };
  };
  return new ClusterHistorySource({ call } as unknown as EtcdClient, {} as ChangeHistoryApi);
}

const ALL = { range: { start: "", end: null }, revision: null };

async function listed(...keys: string[]) {
  const revisions: number[] = [];
  const lines = await Array.fromAsync(keyTableLines(clusterOf(keys, revisions), ALL));
  return { revisions, text: lines.join("") };
}

test("all pages of a listing are read at the revision of the first one", async () => {
  expect((await listed("a", "b", "c")).revisions).toEqual([0, 1, 1, 1, 1, 1]);
});

test("the first line is aligned to a key of the last page", async () => {
  expect((await listed("a", "b", "c-is-long")).text).toBe(
    "KEY        VALUE\na          v\nb          v\nc-is-long  v\n",
  );
});

test("a page is read only when the lines before it are taken", async () => {
  const revisions: number[] = [];
  const lines = keyTableLines(clusterOf(["a", "b", "c"], revisions), { ...ALL, keysOnly: true });
  expect([(await lines.next()).value, (await lines.next()).value]).toEqual(["KEY\n", "a\n"]);
  expect(revisions.length).toBe(1);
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
