import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { RECORD_HEADER_BYTES, writeRecordHeader } from "../../../../src/engine/kv/store/value-segment.ts";
import { makeDirectoryDurably } from "../../../../src/engine/storage/fs/durable-files.ts";
import { setAside } from "../../../../src/engine/storage/rebuild/set-aside.ts";
import { IntactValueFinder } from "../../../../src/engine/storage/rebuild/spare-copies.ts";
import { segmentFileName } from "../../../../src/engine/storage/server-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { flip } from "../recovery/damaged-server.ts";
import { FILES } from "../sample-member.ts";

const VALUES = [..."abcdefgh"].map((letter, at) => `<${letter.repeat(20 + 7 * at)}>`);
const RECORD_BYTES = RECORD_HEADER_BYTES + 1;

function nameOf(value: string, at: number) {
  return { key: `${at}`, modRevision: at + 2, valueLength: value.length, valueChecksum: crc32(value) };
}

function keysOf(values: readonly string[]): Buffer {
  const bytes = Buffer.alloc(values.length * RECORD_BYTES);
  for (const [at, name] of values.map(nameOf).entries()) {
    writeRecordHeader(bytes, at * RECORD_BYTES, {
      ...name,
      createRevision: 2,
      version: 1,
      lease: 0n,
      keyLength: 1,
    });
    bytes.write(name.key, at * RECORD_BYTES + RECORD_HEADER_BYTES);
  }
  return bytes;
}

async function setAsideSegment(values: readonly string[], keys: Uint8Array | null) {
  const fs = new MemoryDisk().mount();
  const names = [segmentFileName(1, "values"), segmentFileName(1, "keys")];
  await makeDirectoryDurably(fs, FILES.directory);
  await fs.writeFile(`${FILES.directory}/${names[0]}`, Buffer.from(values.join("")));
  if (keys !== null) await fs.writeFile(`${FILES.directory}/${names[1]}`, keys);
  await setAside(fs, FILES, names);
  const spares = new IntactValueFinder(fs, FILES, false);
  const disk = { readBytes: 0, lowestOffset: Infinity, failsForKeys: false };
  const openRead = fs.openRead.bind(fs);
  fs.openRead = async (path) => {
    if (disk.failsForKeys && path.endsWith(segmentFileName(1, "keys"))) throw new RaftKvError("io", "EIO");
    const file = await openRead(path);
    if (file === null || !path.endsWith(".values")) return file;
    const read = async (offset: number, maxBytes: number) => {
      disk.lowestOffset = Math.min(disk.lowestOffset, offset);
      const bytes = await file.read(offset, maxBytes);
      disk.readBytes += bytes.length;
      return bytes;
    };
    return { ...file, read };
  };
  return {
    disk,
    spares,
    /** The records are in a segment of another number, at other offsets. */
    async receiveSnapshot(listed: readonly string[]) {
      await fs.writeFile(`${FILES.directory}/${segmentFileName(7, "keys")}`, keysOf(["another", ...listed]));
      spares.clearCachedMisses();
    },
    async copiesOf(wanted: readonly string[]) {
      const copies: string[] = [];
      for (const name of wanted.map(nameOf)) copies.push(Buffer.from(await spares.find(name)).toString());
      return copies;
    },
  };
}

test("G12: no damaged byte in a record of a set-aside keys file costs a value", async () => {
  for (let at = 2 * RECORD_BYTES; at < 3 * RECORD_BYTES; at++) {
    const segment = await setAsideSegment(VALUES, flip(at)(keysOf(VALUES)));
    expect([at, await segment.copiesOf(VALUES)]).toEqual([at, VALUES]);
  }
});

test.each([
  ["has zeros", keysOf(VALUES).fill(0, 60, 200)],
  ["has garbage", keysOf(VALUES).fill("garbage", 60, 200)],
  ["is cut short", keysOf(VALUES).subarray(0, 60)],
  ["is missing", null],
])("G12: if a set-aside keys file %s, the member's present keys files locate the values", async (_, keys) => {
  const segment = await setAsideSegment(VALUES, keys);
  expect(await segment.copiesOf(VALUES)).toContain("none");
  await segment.receiveSnapshot(VALUES);
  expect(await segment.copiesOf(VALUES)).toEqual(VALUES);
});

test("G12: landmarks locate tiny and large values, also beside a damaged one", async () => {
  const values = ["first", "1", `<${"x".repeat(300_000)}>`, "", "damaged", "behind it", "damaged, too"];
  const segment = await setAsideSegment(
    values.map((value) => value.replace("damaged", "DAMAGED")),
    null,
  );
  await segment.receiveSnapshot(values);
  expect(await segment.copiesOf(values)).toEqual(values.with(4, "none").with(6, "none"));
});

test("G12: other bytes with the checksum of a value are no copy", async () => {
  const [value, twin] = ["plumless", "buckeroo"];
  expect(crc32(twin)).toBe(crc32(value));
  const segment = await setAsideSegment([`a ${twin} rides`, ...VALUES], null);
  await segment.receiveSnapshot([...VALUES, value]);
  expect(await segment.copiesOf([value])).toEqual(["none"]);
});

test("G12: a file that stays unreadable does not repeat the scans of the others", async () => {
  const segment = await setAsideSegment(VALUES, keysOf([]));
  await segment.receiveSnapshot([...VALUES, "absent"]);
  segment.disk.failsForKeys = true;
  expect(await segment.copiesOf(["absent"])).toEqual(["unknown"]);
  segment.disk.readBytes = 0;
  expect(await segment.copiesOf(["absent"])).toEqual(["unknown"]);
  expect(segment.disk.readBytes).toBeLessThan(VALUES.join("").length);
  expect(await segment.copiesOf(VALUES)).toEqual(VALUES);
});

test.each([
  ["of many lengths need no scan each", (at: number) => "x".repeat(10 + at), 4],
  ["that are equal are sought once", () => "the same value", 0.1],
])("G12: adjacent values %s", async (_, valueAt, maxPasses) => {
  const values = Array.from({ length: 100 }, (_value, at) => `<${valueAt(at)}>`);
  const { spares, disk, ...segment } = await setAsideSegment(values, null);
  await segment.receiveSnapshot(values);
  const copies = () =>
    values.map(nameOf).map((name) => Buffer.from(spares.getCachedOrStartSearch(name)).toString());
  while (copies().includes("unknown")) await Bun.sleep(0);
  expect(copies()).toEqual(values);
  expect(disk.readBytes).toBeLessThan(maxPasses * values.join("").length);
});

test("G12: a landmark that points outside the file causes no read there", async () => {
  const segment = await setAsideSegment(VALUES.slice(1, -1), null);
  await segment.receiveSnapshot(VALUES);
  expect(await segment.copiesOf(VALUES)).toEqual(VALUES.with(0, "none").with(7, "none"));
  expect(segment.disk.lowestOffset).toBe(0);
});
