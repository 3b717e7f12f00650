import { expect, test } from "bun:test";
import { RECORD_TERMINATOR } from "../../../../src/engine/storage/log/log-record.ts";
import {
  encodeLogFileHeader,
  readLogFile,
  SECTOR_BYTES,
} from "../../../../src/engine/storage/log/log-file.ts";
import { encodeLogRecord, IDENTITY, noop } from "../sample-log.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";

const HEADER = encodeLogFileHeader(IDENTITY, 1, 0);
const REST_OF_SECTOR = SECTOR_BYTES - HEADER.length;

const garbage = (bytes: number) => Buffer.alloc(bytes, 1);
const nuls = (bytes: number) => Buffer.alloc(bytes);
const end = Buffer.of(RECORD_TERMINATOR);
const record = (followsSync: boolean) =>
  encodeLogRecord({ entry: noop(2, 1), wereEarlierRecordsSynced: followsSync });

test.each([
  ["NULs up to the end of the sector", [nuls(REST_OF_SECTOR), end, record(false)]],
  ["a later sector of NULs", [garbage(REST_OF_SECTOR), nuls(SECTOR_BYTES), end]],
  ["a file that ends after a few bytes", [garbage(3)]],
])("P3: a record is a torn write with %s", (_, parts) => {
  const torn = Buffer.concat(parts);
  expect(readLogFile("", Buffer.concat([HEADER, torn]), IDENTITY)).toMatchObject({
    entries: [],
    tornBytes: torn.length,
  });
});

test.each([
  ["NULs that do not fill their sector", [nuls(REST_OF_SECTOR - 1), end], "checksum"],
  ["NULs only after its end", [garbage(REST_OF_SECTOR - 1), end, nuls(SECTOR_BYTES)], "checksum"],
  ["a later record that follows a sync", [nuls(REST_OF_SECTOR), end, record(false), record(true)], "proves"],
])("P4: a record is corrupt with %s", (_, parts, why) => {
  expect(() => readLogFile("", Buffer.concat([HEADER, ...parts]), IDENTITY)).toThrow(why);
});

test.each([
  ["a snapshot", { format: 7, position: { index: 1, term: 1 } }, "corruption"],
  ["a mark", { index: 1, term: 1 }, "corruption"],
  ["a later release", { format: 99 }, "failedPrecondition"],
])("P4: a log file with the first line of %s is refused with its cause", (_, header, code) => {
  const file = encodeTextRecord(JSON.stringify(header));
  expect(() => readLogFile("log", file, IDENTITY)).toThrow(expect.objectContaining({ code }));
});
