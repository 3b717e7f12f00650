import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { findOrMergeIntactCopy } from "../../../../src/engine/storage/rebuild/segment-copy.ts";

const BLOCK = 4096;
/** As in a keys file, each record has a run of zeros. */
const INTACT = Buffer.from(Array.from({ length: 6 * BLOCK }, (_, at) => (at % 48 < 20 ? 0 : 1 + (at % 251))));

function copyOf(...copies: readonly Buffer[]): Promise<Buffer | null> {
  const readers = copies.map((copy) => () => Promise.resolve(copy));
  return findOrMergeIntactCopy({ size: INTACT.length, checksum: crc32(INTACT) }, readers);
}

const zeroed = (...blocks: readonly number[]): Buffer =>
  blocks.reduce((bytes, block) => bytes.fill(0, block * BLOCK, (block + 1) * BLOCK), Buffer.from(INTACT));

test("copies with different zeroed blocks give an intact one", async () => {
  expect(await copyOf(zeroed(1), zeroed(3))).toEqual(INTACT);
  expect(await copyOf(zeroed(0, 2, 4), zeroed(1, 3, 5))).toEqual(INTACT);
  expect(await copyOf(zeroed(1), INTACT.subarray(0, 3 * BLOCK))).toEqual(INTACT);
});

test("a copy with a zeroed block and one with a flipped bit give an intact one", async () => {
  const flipped = Buffer.from(INTACT).fill(4, 4 * 48, 4 * 48 + 1);
  expect(await copyOf(zeroed(3), flipped)).toEqual(INTACT);
});

test("a block that no copy has is not made up", async () => {
  expect(await copyOf(zeroed(1, 2), zeroed(2, 3))).toBeNull();
});

test.each([
  [6, true],
  [7, false],
])("copies that are garbled in %d places are combined: %p", async (places, isCombined) => {
  const intact = Buffer.alloc(400, "a");
  const copies = [Buffer.from(intact), Buffer.from(intact)];
  // Each place is 20 bytes long, and 8 bytes lie between two.
  for (let place = 0; place < places; place++) copies[place % 2]?.fill("?", 28 * place, 28 * place + 20);
  const readers = copies.map((copy) => async () => copy);
  expect(await findOrMergeIntactCopy({ size: intact.length, checksum: crc32(intact) }, readers)).toEqual(
    isCombined ? intact : null,
  );
});
