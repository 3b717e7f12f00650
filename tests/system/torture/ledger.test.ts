import { expect, test } from "bun:test";
import { Ledger } from "./ledger.ts";

/** Returns a ledger with four writes of the key "k", and their values. */
function ledgerOfFourWrites(): { readonly ledger: Ledger; readonly values: readonly string[] } {
  const ledger = new Ledger();
  const values = (["ok", "ok", "unknown", "failed"] as const).map((end) => {
    const write = ledger.begin("k", 20);
    ledger.end(write, end);
    return write.value;
  });
  return { ledger, values };
}

test("the ledger accepts the last acknowledged write, and a later one of unknown outcome", () => {
  const { ledger, values } = ledgerOfFourWrites();
  expect(ledger.checkRead("k", values[1] ?? "", ledger.committed("k"), "here")).toBe(2);
  expect(ledger.checkRead("k", values[2] ?? "", ledger.committed("k"), "here")).toBe(3);
  expect(ledger.errors).toEqual([]);
});

test("the ledger reports a lost write, also one of unknown outcome that a read has shown", () => {
  const { ledger, values } = ledgerOfFourWrites();
  ledger.checkRead("k", values[0] ?? "", ledger.committed("k"), "here");
  ledger.checkRead("k", null, ledger.committed("k"), "here");
  ledger.checkRead("k", values[2] ?? "", ledger.committed("k"), "here");
  ledger.checkRead("k", values[1] ?? "", ledger.committed("k"), "here");
  expect(ledger.errors).toEqual([
    "here: k shows write 1 after write 2 was committed",
    "here: k shows write 0 after write 2 was committed",
    "here: k shows write 2 after write 3 was committed",
  ]);
});

test("the ledger reports the value of a failed write, of another key, and a damaged one", () => {
  const { ledger, values } = ledgerOfFourWrites();
  const damaged = values[1]?.replace("abc", "abd") ?? "";
  for (const value of [values[3] ?? "", "other#1#", damaged, ""]) ledger.checkRead("k", value, 0, "here");
  expect(ledger.errors).toHaveLength(4);
});
