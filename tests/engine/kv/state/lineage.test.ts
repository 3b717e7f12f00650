import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import {
  NEVER_MATCHING_LINEAGE_CHECKSUM,
  lineageChecksumAfter,
  encodeLineageFields,
  decodeLineageFields,
  LineageRecorder,
  MAX_LINEAGE_SAMPLES,
  NO_LINEAGE,
  checksumOfSampleAtOrBefore,
  lineageSinceStandbyFullCopy,
  type Lineage,
} from "../../../../src/engine/kv/state/lineage.ts";

/** Each character is a command, and "-" is an election. */
function lineageAfter(log: string): Lineage {
  const recorder = new LineageRecorder();
  for (const [at, each] of [...log].entries())
    recorder.add({
      index: at + 1,
      term: 1,
      payload: each === "-" ? { kind: "noop" } : { kind: "command", command: Buffer.from(each) },
    });
  return recorder.current;
}

test("K5: the first command, each later election and the entry after it are waypoints", () => {
  expect(lineageAfter("--")).toEqual(NO_LINEAGE);
  const { samples, checksum } = lineageAfter("-ab-cd");
  expect(samples.map(({ index }) => index)).toEqual([2, 4, 5]);
  expect([1, 2, 3].map((index) => checksumOfSampleAtOrBefore(samples, index))).toEqual([
    0,
    crc32("a"),
    crc32("a"),
  ]);
  expect(checksum).toBe(crc32("ab4 1 cd"));
  expect(lineageAfter("a-".repeat(MAX_LINEAGE_SAMPLES)).samples[0]?.index).toBe(MAX_LINEAGE_SAMPLES + 1);
});

test("K5: the checksum covers the members of a configuration", () => {
  const payload = { kind: "configuration", configuration: [{ id: 4 }, { id: 5 }] } as const;
  expect(lineageChecksumAfter(9, { index: 2, term: 3, payload })).toBe(crc32("2 3 4,5", 9));
});

test("K8: a load hides the waypoints before it", () => {
  const { samples } = lineageAfter("a-b-");
  expect(lineageSinceStandbyFullCopy(samples, 3)).toEqual([
    { index: 1, checksum: NEVER_MATCHING_LINEAGE_CHECKSUM },
    ...samples.slice(2),
  ]);
});

test("a checkpoint keeps a lineage, and impossible ones are refused", () => {
  for (const lineage of ["a-", "a-b"].map(lineageAfter))
    expect(decodeLineageFields(encodeLineageFields(lineage))).toEqual(lineage);
  for (const fields of [
    [1, 0],
    [0, 0, 1, 1],
    [1, 0, 1],
    [1, 0, 1, 2 ** 32],
  ])
    expect(decodeLineageFields(fields)).toBeNull();
});
