import { expect, test } from "bun:test";
import {
  formatSize,
  countLimitReader,
  sizeLimitReader,
  formatSizeLimit,
} from "../../../src/base/config/amounts.ts";

test("sizes and counts are read as people type them", () => {
  const sizes = ["0", "512B", "20MB", "20 mb", "1.5GB", "1GiB", "1Gi"].map((text) =>
    sizeLimitReader.read(text),
  );
  expect(sizes).toEqual([0, 512, 2e7, 2e7, 1.5e9, 2 ** 30, 2 ** 30]);
  expect(["200", "100k", "1.1M", "100_000"].map((text) => countLimitReader.read(text))).toEqual([
    200, 1e5, 1.1e6, 1e5,
  ]);
  for (const text of ["", "-1", "1.5", "GB", "1XB", "99999999TB"])
    expect(sizeLimitReader.read(text)).toBeNull();
  expect(countLimitReader.read("1GB")).toBeNull();
});

test("a size is shown in the unit that it was given in", () => {
  expect([0, 999, 2e7, 2 ** 30, 1_234_567].map(formatSizeLimit)).toEqual([
    "0 B",
    "999 B",
    "20 MB",
    "1 GiB",
    "1.23 MB",
  ]);
});

test("measured sizes have three digits", () => {
  expect([0, 999, 999_999, 12_345_678].map(formatSize)).toEqual(["0 B", "999 B", "1 MB", "12.3 MB"]);
});
