import { expect, test } from "bun:test";
import { FolderWatch } from "../../../src/backup/agent/folder-watch.ts";
import { readHistoryCatalogue } from "../../../src/backup/archive/archive-objects.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import { memoryArchive, put, SampleCluster } from "../archive/sample-archive.ts";

test("K6: an empty object of another agent is harm, also among more new objects than are opened", async () => {
  const { raw, store } = memoryArchive();
  const cluster = new SampleCluster(store);
  const watch = new FolderWatch(new EnvelopeStore(raw));
  const findsHarm = async () => watch.findsHarm((await readHistoryCatalogue(store, "one")).objects);
  const upload = (index: number) => cluster.write(put("k", "v")).log(index);
  expect(await findsHarm()).toBe(false);
  await upload(1);
  expect(await findsHarm()).toBe(false);
  await raw.put(await upload(2), Buffer.alloc(0));
  for (let index = 3; index < 10; index++) await upload(index);
  expect(await findsHarm()).toBe(true);
});
