import { expect, test } from "bun:test";
import { scanFormat1LogFile } from "../../../../src/engine/storage/legacy/format1-log-file.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";

const HEADER = { format: 1, clusterId: "a", serverId: 1, firstIndex: 5, previousTerm: 2 };
const ENTRY = { index: 5, term: 2, synced: 4, kind: "noop" };

function scan(entry: object) {
  const lines = [HEADER, entry].map((record) => encodeTextRecord(JSON.stringify(record)));
  return scanFormat1LogFile("log", Buffer.concat(lines), () => {});
}

test.each([
  ["skips an index", { index: 6 }],
  ["has an earlier term", { term: 1 }],
  ["has an unknown kind", { kind: "other" }],
])("a log file of format 1 is refused if an intact record %s", (_, change) => {
  expect(scan(ENTRY).lastPosition).toMatchObject({ index: 5, term: 2 });
  expect(() => scan({ ...ENTRY, ...change })).toThrow("this is not entry 5");
});
