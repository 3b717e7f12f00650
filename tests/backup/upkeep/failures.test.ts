import { expect, test } from "bun:test";
import { readCatalogue } from "../../../src/backup/archive/archive-objects.ts";
import { ArchiveUpkeep } from "../../../src/backup/upkeep/archive-upkeep.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { memoryArchive, put, SampleCluster, START_MS } from "../archive/sample-archive.ts";

test.each([
  ["delete", "", ["3-30"]],
  ["get", "/log/0000000000000010", ["3-9", "11-30"]],
])("merging goes on beside a failing %s, which is reported", async (failing, part, merged) => {
  const { raw, store } = memoryArchive();
  const cluster = new SampleCluster(store);
  raw.nowMs = () => cluster.machine.timeMs;
  for (const value of "12") await cluster.write(put("a", value)).base();
  for (let index = 3; index <= 30; index++) await cluster.write(put("a", "3")).log(index);
  raw.before = (operation, name) =>
    operation === failing && name.includes(part)
      ? Promise.reject(new RaftKvError("permissionDenied", "locked"))
      : undefined;
  const clock = { wallMs: () => START_MS + 30_000, steadyMs: () => 0 };
  await expect(
    new ArchiveUpkeep({ store, keepMs: 5000, log: createLogger("test"), clock }).run("one", true),
  ).rejects.toThrow("locked");
  const logs = (await readCatalogue(store))[0]?.spans.at(-1)?.logs ?? [];
  expect(
    logs.flatMap(({ firstIndex, index }) => (firstIndex < index ? `${firstIndex}-${index}` : [])),
  ).toEqual(merged);
});
