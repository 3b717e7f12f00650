import { expect, test } from "bun:test";
import { LoadCounters } from "../../../../src/api/load/load-counters.ts";
import { formatTopTables } from "../../../../src/cli/commands/cluster/top-view.ts";

const load = Object.assign(new LoadCounters(), { cost: 10, calls: 5000, isEstimate: true });
const key = Buffer.from(`/\u001B[2J${"鍵".repeat(40)}/`);
const client = { address: "::1", port: 7, user: "a\nb", load, method: "Put", key };
const reply = {
  windowMs: 5000,
  total: load,
  clients: Array.from({ length: 20 }, () => client),
  hosts: [client],
  prefixes: [{ prefix: key, load, isRest: false, isNested: false }],
  members: [{ id: 2, name: "c", error: "down", load: null }],
};

test.each([30, 80, 200])("the tables fit into %d columns, and keys and users stay text", (columns) => {
  const text = formatTopTables(reply, { columns, rows: 24 });
  const lines = text.split("\n");
  expect(lines.length).toBeLessThanOrEqual(24);
  expect(lines.filter((line) => Bun.stringWidth(line) > columns)).toEqual([]);
  expect(text).not.toContain("\u001B");
  for (const part of ["missing: member 2 (c): down", "[::1]:7 a\\nb", "~100%", "/\\u001b[2J"])
    expect(text).toContain(part);
});

test("80 columns keep the writes, the errors and the typical call, also beside long names", () => {
  const total = Object.assign(new LoadCounters().add(load), {
    writes: 9,
    errors: 9,
    bytesIn: 9,
    bytesOut: 9,
    timeUs: 9,
  });
  expect(formatTopTables({ ...reply, total }, { columns: 80, rows: 24 })).toMatch(
    /LOAD +CALLS +WRITES .*ERRORS +MOSTLY/,
  );
});

test("a past minute is named in the user's zone, with the members that have only a part of it", () => {
  const members = [{ id: 1, name: "", error: "", load, windowMs: 2000 }];
  const text = formatTopTables(
    { ...reply, members, atMs: Date.UTC(2026, 2, 1, 2, 10) },
    { columns: 80, rows: 24 },
    "Europe/Berlin",
  );
  expect(text).toStartWith("The minute from 2026-03-01T03:10:00+01:00\n");
  expect(text).toContain("partial: member 1 has recorded 2 s");
});
