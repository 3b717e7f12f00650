import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { makeDirectoryDurably } from "../../../../src/engine/storage/fs/durable-files.ts";
import { LogRecordEncoder } from "../../../../src/engine/storage/log/log-record.ts";
import { IntactValueFinder } from "../../../../src/engine/storage/rebuild/spare-copies.ts";
import { logFileName } from "../../../../src/engine/storage/server-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { put } from "../sample-log.ts";
import { FILES } from "../sample-member.ts";

const pathOf = (index: number) => `${FILES.directory}/${logFileName(index)}`;

test.each([
  ["v3", [3]],
  ["v1", [3, 2, 1]],
])("G12: the search for the value %s reads only the log files %j", async (value, expected) => {
  const fs = new MemoryDisk().mount();
  await makeDirectoryDurably(fs, FILES.directory);
  for (const index of [1, 2, 3]) {
    const records = new LogRecordEncoder();
    records.add({ entry: put(index, 1, "k", `v${index}`), wereEarlierRecordsSynced: true });
    await fs.writeFile(pathOf(index), Buffer.concat([Buffer.from("header\n"), records.bytes]));
  }
  const opened: string[] = [];
  const openRead = fs.openRead.bind(fs);
  fs.openRead = (path) => {
    opened.push(path);
    return openRead(path);
  };
  const name = { key: "k", modRevision: 2, valueLength: value.length, valueChecksum: crc32(value) };
  expect(await new IntactValueFinder(fs, FILES, false).find(name)).toEqual(Buffer.from(value));
  expect(opened).toEqual(expected.map(pathOf));
});
