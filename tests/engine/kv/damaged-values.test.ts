import { expect, test } from "bun:test";
import { awaitable, DamagedValues, type ValueName } from "../../../src/engine/kv/damaged-values.ts";

const VALUE: ValueName = { key: "k", modRevision: 2, valueLength: 1, valueChecksum: 0 };

test("G6: a reader waits for a damaged value until its search is abandoned", () => {
  const values = new DamagedValues();
  values.onFound = () => {};
  const damaged = values.note(1, VALUE, "bad checksum");
  expect(damaged).toMatchObject({ id: 1, value: VALUE, search: "sought" });
  expect(awaitable(damaged)).toBe(damaged);
  values.abandon();
  expect(() => awaitable(damaged)).toThrow("bad checksum");
});

test("G6: a reader does not wait in a store that is not repaired", () => {
  const damaged = new DamagedValues().note(1, VALUE, "bad checksum");
  expect(damaged.search).toBe("abandoned");
  expect(() => awaitable(damaged)).toThrow("bad checksum");
});
