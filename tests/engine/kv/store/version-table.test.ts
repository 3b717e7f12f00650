import { expect, test } from "bun:test";
import {
  NO_VERSION,
  PREVIOUS_VERSION_ID_COLUMN,
  VersionTable,
} from "../../../../src/engine/kv/store/version-table.ts";

test("an internal record in a reused row has no previous version", () => {
  const versions = new VersionTable();
  const freed = [versions.allocate(), versions.allocate()];
  for (const id of freed) versions.free(id);
  const reused = versions.allocateRowWithoutUserKey(0, 64, 1);
  expect(freed).toContain(reused);
  expect(versions.get(reused, PREVIOUS_VERSION_ID_COLUMN)).toBe(NO_VERSION);
});
