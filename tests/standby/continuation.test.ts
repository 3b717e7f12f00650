import { expect } from "bun:test";
import type { StandbySyncContext } from "../../src/standby/claim.ts";
import { compareHistories } from "../../src/standby/continuation.ts";
import { longTest } from "../long-test.ts";
import { after, ask, puts, type History } from "./histories.ts";

/** More keys than the first page of a comparison has, in one revision. */
const PAGE = puts("a", 70).replaceAll(" ", ",");
const COMPACTED = { common: "a=1", later: "a=2 compact" };
const HIDDEN = { common: PAGE, lost: "x=1 z=1", later: "x=2 z=1 compact" };

/** Makes the standby remember a term that is so much higher. */
function shiftTerm({ writer }: StandbySyncContext, by: number): void {
  const { sourcePosition } = writer.notes.progress;
  writer.updateNotes({
    progress: {
      sourcePosition: sourcePosition && { ...sourcePosition, term: sourcePosition.term + by, index: 0 },
    },
  });
}

/** Fails the reads of single keys, or those of pages. */
function failReads({ source }: StandbySyncContext, ofPages: boolean): void {
  const read = source.readRangeThrottled.bind(source);
  source.readRangeThrottled = (asked) =>
    "range_end" in asked === ofPages ? Promise.reject(source.unavailableError("down")) : read(asked);
}

longTest.each<[string, History, string, ((connected: StandbySyncContext) => void) | null]>([
  ["the same history", { common: "a=1 b=1 -a" }, "continued", null],
  ["no changes at all", { common: "" }, "continued", null],
  ["later changes", { common: puts("a", 70), later: "a69=2 -a68" }, "continued", null],
  [
    "another id",
    { common: "a=1" },
    "parted",
    ({ writer }) => writer.updateNotes({ source: { clusterId: "other" } }),
  ],
  ["fewer revisions", { common: "a=1", lost: "b=1" }, "parted", null],
  ["another last revision", { common: puts("a", 70), lost: "z=1", later: "z=2" }, "parted", null],
  ["a lost deletion", { common: `z=1 ${puts("a", 70)}`, lost: "-z", later: "y=1" }, "parted", null],
  [
    "another transaction that ends alike",
    { common: puts("a", 70), lost: "x=1,z=1", later: "y=1,z=1" },
    "parted",
    null,
  ],
  [
    "another first revision of the overlap",
    { common: PAGE, lost: `x=1 ${puts("z", 63)}`, later: `x=2 ${puts("z", 63)}` },
    "parted",
    null,
  ],
  [
    "other keys after the same changes",
    { common: "", lost: `a=1 ${puts("z", 64)}`, later: `a=2 ${puts("z", 64)}` },
    "different",
    null,
  ],
  [
    "another revision after its compaction",
    { common: "a=1", lost: "z=1", later: "compact z=2" },
    "parted",
    null,
  ],
  ["a compaction at the standby's revision", { common: "a=1 a=2", later: "compact a=3" }, "continued", null],
  ["other keys far behind, and a short overlap", HIDDEN, "parted", null],
  [
    "other keys far behind, a short overlap, and the former term",
    HIDDEN,
    "parted",
    (each) => shiftTerm(each, 1),
  ],
  [
    "other keys after the same few changes",
    { common: "", lost: "a=1,b=1,c=1,d=1,e=1", later: "a=2,b=1,c=1,d=1,e=1" },
    "parted",
    null,
  ],
  ["a later compaction", COMPACTED, "compacted", null],
  [
    "a later compaction, and a shorter log",
    COMPACTED,
    "parted",
    ({ writer }) => writer.updateNotes({ progress: { indexMinusRevision: 1000 } }),
  ],
  ["a later compaction, and a lower term", COMPACTED, "parted", (each) => shiftTerm(each, 1)],
  ["failing reads of changes", { common: "a=1" }, "down", (each) => failReads(each, false)],
  ["failing reads of pages", { common: "a=1" }, "down", (each) => failReads(each, true)],
])("Y3: a source with %s", (_, history, verdict, prepare) =>
  after(history, async (pair) => {
    const answer = await ask(pair, (connected) => {
      prepare?.(connected);
      return compareHistories(connected.source, connected.writer);
    });
    expect(answer).toEndWith(verdict);
  }),
);
