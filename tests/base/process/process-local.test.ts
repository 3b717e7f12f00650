import { expect, test } from "bun:test";
import { ProcessLocal } from "../../../src/base/process/process-local.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

test("each simulated process has its own value, also after another process has resolved its promise", async () => {
  const local = new ProcessLocal<string[]>(() => []);
  local.get().push("real");
  await atSite(1, async ({ network }) => {
    const [a, b] = [network.startProcess("a"), network.startProcess("b")];
    const { promise, resolve } = Promise.withResolvers<void>();
    const woken = a.run(async () => {
      local.get().push("a");
      await promise;
      local.get().push("a again");
    });
    b.run(() => {
      local.get().push("b");
      resolve();
    });
    await woken;
    expect([a, b].map((process) => process.run(() => local.get()))).toEqual([["a", "a again"], ["b"]]);
  });
  expect(local.get()).toEqual(["real"]);
});
