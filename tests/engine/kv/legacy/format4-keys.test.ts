import { expect, test } from "bun:test";
import { ChangeList } from "../../../../src/engine/watch/change-list.ts";
import { machineAfter, machineFrom, sectionsOf } from "../machines.ts";

const NO_IDS = { request: null, routed: null };
const DELETE = { kind: "delete", range: { start: "a", end: "b" }, wantsFormer: false } as const;

test.each([
  [3, "v"],
  [4, null],
])("W1: after a compaction at %d, a loaded deletion in revision 4 has replaced %j", (revision, value) => {
  const sections = sectionsOf(
    machineAfter([
      { kind: "put", key: "a", value: "v", ...NO_IDS },
      { kind: "put", key: "b", value: "", ...NO_IDS },
      { kind: "operation", operation: DELETE, ...NO_IDS },
      { kind: "put", key: "a", value: "again", ...NO_IDS },
      { kind: "compact", revision, ...NO_IDS },
    ]),
  );
  expect(sections.join()).toContain('{"changes":');
  const machine = machineFrom(sections, 5);
  const { store } = machine;
  const deletion = store.keyVersionById(store.history.versionIdOf(store.history.firstChangeSince(4)));
  const former = new ChangeList(store).previousVersionId(deletion);
  expect(former === null ? null : store.keyVersionById(former).value).toBe(value);
  expect(sectionsOf(machine)).toEqual(sections);
});
