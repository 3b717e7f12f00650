import { drainMicrotasks } from "bun:jsc";
import { expect, test } from "bun:test";
import { defined } from "../../../src/base/assert.ts";
import { Random } from "../../../src/base/random.ts";
import { isLogFile } from "../../../src/engine/storage/server-files.ts";
import { FaultCounter } from "../../../src/sim/faults/fault-kinds.ts";
import { DATA_DIRECTORY } from "../../../src/sim/lifecycle/drive.ts";
import type { Machine } from "../../../src/sim/lifecycle/machine.ts";
import { Site } from "../../../src/sim/lifecycle/site.ts";
import { settingsOf } from "../../../src/sim/settings.ts";
import { request } from "../../../src/sim/world/clients/etcd-messages.ts";
import { Timeline } from "../../../src/sim/world/timeline.ts";

/** Damages the log from the value "lost" on, or removes its file. Resolves to a function that puts the file back. */
async function loseEntry({ drive }: Machine, what: "end" | "file"): Promise<() => Promise<void>> {
  const fs = drive.disk.mount();
  const path = `${DATA_DIRECTORY}/${drive.volume.files().findLast(({ name }) => isLogFile(name))?.path}`;
  const intact = Buffer.from((await fs.readFile(path)) ?? []);
  if (what === "file") await fs.removeFile(path);
  else await fs.writeFile(path, Buffer.from(intact).fill(0, intact.indexOf("lost")));
  return () => fs.writeFile(path, intact);
}

async function servesSoon(site: Site): Promise<readonly boolean[]> {
  const [damaged, abstaining = damaged, behind = damaged] = site.machines;
  await site.create();
  await site.sleep(5000);
  behind.kill();
  await site.require("a write", async () =>
    site.isGenuine(await site.call(damaged, request("KV/Put", [1, "k"], [2, "lost"]))),
  );
  for (const machine of site.machines) machine.kill();
  await loseEntry(abstaining, "end");
  const putBack = await loseEntry(damaged, "file");
  for (const machine of [behind, abstaining, damaged]) {
    machine.start();
    await site.sleep(2000);
  }
  const servedBefore = damaged.isServing;
  await putBack();
  return [servedBefore, await site.until(() => damaged.isServing, 5000)];
}

test("P14: a damaged member tries again soon while the others cannot elect a leader without it", async () => {
  const timeline = new Timeline();
  const { promise, resolve, reject: fail } = Promise.withResolvers<readonly boolean[]>();
  const faults = new FaultCounter(timeline);
  const site = new Site(
    { timeline, faults, fail, settings: settingsOf(1), random: new Random(1, 2), record: () => {} },
    3,
  );
  servesSoon(site).then(resolve, fail);
  for (drainMicrotasks(); Bun.peek.status(promise) === "pending"; drainMicrotasks())
    defined(timeline.next(), "the test always has a timer")();
  site.close();
  expect(await promise).toEqual([false, true]);
});
