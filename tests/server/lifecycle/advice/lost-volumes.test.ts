/** What a pod advises when its cluster has lost all volumes. */
import { expect, test } from "bun:test";
import { assert } from "../../../../src/base/assert.ts";
import { waitingText } from "../../../../src/server/lifecycle/advice.ts";
import { decide } from "../../../../src/server/lifecycle/model/decide.ts";
import type { PlatformState } from "../../../../src/server/lifecycle/model/platform.ts";
import { ON_PLATFORM, VIEW, changed, record, surveyed } from "../model/changes.ts";

function adviceWith(view: Partial<PlatformState>, replaced: readonly string[] = []): string {
  const facts = changed(ON_PLATFORM, [
    surveyed({ platformState: { ...VIEW, ...view } }),
    record("a", { replaced }),
  ]);
  const step = decide(facts);
  assert(step.kind === "wait", "the pod waits for an order");
  return waitingText(step, facts, "/state", null);
}

test("the advice is to restore only if the installation has a backup agent", () => {
  expect(adviceWith({ archiveCliArguments: ["/archive"] })).toMatch(
    /To restore the backup.*recover=a:restore/,
  );
  expect(adviceWith({ archiveCliArguments: [] })).toMatch(/has no backup.*recover=a:empty/);
});

test("deleting the record is advised only if the order is to restore into a new installation", () => {
  expect(adviceWith({ recoveryOrderText: "none:restore" })).toContain("delete configmap");
  expect(adviceWith({ recoveryOrderText: "" })).not.toContain("delete configmap");
});

test("an order is reported as carried out only if its cluster has been replaced", () => {
  const view = { recoveryOrderText: "old:empty" };
  expect(adviceWith(view, ["old"])).toContain("The order old:empty has been carried out");
  expect(adviceWith(view, [])).toContain("The order old:empty has no effect");
});
