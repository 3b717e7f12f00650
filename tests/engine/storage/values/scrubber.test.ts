import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { KeyValueSegment } from "../../../../src/engine/kv/store/value-segment.ts";
import { segmentFileName } from "../../../../src/engine/storage/server-files.ts";
import { SegmentScrubber } from "../../../../src/engine/storage/values/scrubber.ts";
import { openFileFromOffset } from "../../../../src/engine/storage/values/segment-reading.ts";
import { ValueFiles, type OpenSegment } from "../../../../src/engine/storage/values/value-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

/** Makes a segment of each text. All have the checksum of "good". */
async function segmentsWith(...texts: readonly string[]) {
  const fs = new MemoryDisk().mount();
  const segments: OpenSegment[] = [];
  for (const [number, text] of texts.entries()) {
    const path = `/${segmentFileName(number, "values")}`;
    await fs.writeFile(path, Buffer.from(text));
    segments.push({
      fileNumber: number,
      segment: new KeyValueSegment(false),
      valuesFile: await openFileFromOffset(fs, path, 0),
    });
  }
  const files = new ValueFiles(fs, "", segments);
  const scrubber = new SegmentScrubber(fs, (path, error) => files.markForRepairIfDamaged(path, error));
  const sum = { size: 4, checksum: crc32("good") };
  return {
    fs,
    scrub: () =>
      scrubber.verifyNextChunk(
        segments.map(({ valuesFile }) => ({ path: valuesFile.path, sizeAndChecksum: sum })),
      ),
    damaged: () => segments.map(({ segment }) => segment.damage !== null),
  };
}

test("scrubbing marks a damaged segment, and continues with the next", async () => {
  const { scrub, damaged } = await segmentsWith("gold", "good", "food");
  expect(await scrub()).toBe(true);
  expect(damaged()).toEqual([true, false, true]);
});

test("scrubbing rejects and marks nothing if an error does not show damage", async () => {
  const { fs, scrub, damaged } = await segmentsWith("good");
  fs.openRead = () => Promise.reject(new RaftKvError("diskFull", "EMFILE"));
  await expect(scrub()).rejects.toThrow("EMFILE");
  expect(damaged()).toEqual([false]);
});
