/** StartServer of servers that need time before they serve. */
import { expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { deadlineIn } from "../../../src/base/deadline.ts";
import type { Supervisor } from "../../../src/frontend/supervisor/supervisor.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { patiently, Supervised } from "./supervised.ts";

/** Starts a cluster of three and kills `ids`. When they are started again, they wait for `letGo` before they serve. */
async function withHeld(supervised: Supervised, ids: readonly number[]): Promise<Supervisor> {
  const supervisor = await supervised.supervisor();
  await supervisor.startRaft(3);
  for (const id of ids) await supervised.kill(id);
  supervised.plan({ held: ids });
  return supervisor;
}

function haveProcesses(supervised: Supervised, ids: readonly number[]): Promise<unknown> {
  return waitFor(`processes of ${ids.join(", ")}`, async () => {
    const pids = await supervised.pids();
    return ids.every((id) => pids.has(id));
  });
}

/** Resolves to "serves" or to the error, as "code: message". */
function outcome(start: Promise<unknown>): Promise<string> {
  return start.then(
    () => "serves",
    (error: unknown) => (error instanceof RaftKvError ? `${error.code}: ${error.message}` : String(error)),
  );
}

longTest("servers get ready at the same time, not one after the other", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withHeld(supervised, [0, 1, 2]);
  const starts = [0, 1, 2].map((id) => supervisor.startServer(id, patiently()));
  await haveProcesses(supervised, [0, 1, 2]);
  await supervised.letGo();
  expect(await Promise.all(starts)).toEqual([true, true, true]);
  expect([...(await supervised.pids()).values()].map((pids) => pids.length)).toEqual([1, 1, 1]);
});

longTest("F1: a second StartServer waits for the process of the first", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withHeld(supervised, [1]);
  const first = supervisor.startServer(1, patiently());
  await haveProcesses(supervised, [1]);
  const pid = await supervised.pid(1);
  let isServing = false;
  const second = supervisor.startServer(1, patiently()).then((isNew) => {
    isServing = true;
    return isNew;
  });
  await supervisor.startServer(0, patiently());
  expect(isServing).toBe(false);
  await supervised.letGo();
  expect(await Promise.all([first, second])).toEqual([true, false]);
  expect(await supervised.pid(1)).toBe(pid);
});

longTest("F3: a server that is killed while it starts is reported, and can be started again", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withHeld(supervised, [1]);
  const start = outcome(supervisor.startServer(1, patiently()));
  await haveProcesses(supervised, [1]);
  process.kill(await supervised.pid(1), "SIGKILL");
  expect(await start).toMatch(/^failedPrecondition: server 1 was ended by SIGKILL/);
  await supervised.letGo();
  await supervisor.startServer(1, patiently());
  expect(await supervised.ids()).toEqual([0, 1, 2]);
});

longTest(
  "F2: a server that does not serve before the deadline keeps running, and a later call waits for it",
  async () => {
    await using supervised = await Supervised.create();
    const supervisor = await withHeld(supervised, [1]);
    const late =
      /^unavailable: server 1 runs, but does not serve .* yet: call StartServer again to wait for it$/;
    expect(await outcome(supervisor.startServer(1, deadlineIn(1500)))).toMatch(late);
    const pid = await supervised.pid(1);
    expect(await outcome(supervisor.startServer(1, deadlineIn(500)))).toMatch(late);
    await supervised.letGo();
    expect(await supervisor.startServer(1, patiently())).toBe(false);
    expect(await supervised.pid(1)).toBe(pid);
  },
);

test("StartServer waits for a StartRaft in progress", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await supervised.supervisor();
  const [, isNew] = await Promise.all([supervisor.startRaft(2), supervisor.startServer(1, patiently())]);
  expect(isNew).toBe(false);
  expect(await supervised.ids()).toEqual([0, 1]);
});

longTest("F1: StartRaft ends servers that are starting", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withHeld(supervised, [1, 2]);
  const starts = [1, 2].map((id) => outcome(supervisor.startServer(id, patiently())));
  await haveProcesses(supervised, [1, 2]);
  const before = new Set([...(await supervised.pids()).values()].flat());
  supervised.plan({});
  await supervisor.startRaft(2);
  for (const end of await Promise.all(starts)) expect(end).toContain("was ended by SIGKILL");
  const after = await supervised.pids();
  expect([...after.keys()]).toEqual([0, 1]);
  expect([...after.values()].flat().filter((pid) => before.has(pid))).toEqual([]);
});

longTest("F4: stopping the frontend ends servers that are starting", async () => {
  await using supervised = await Supervised.create();
  const supervisor = await withHeld(supervised, [1]);
  const start = outcome(supervisor.startServer(1, patiently()));
  await haveProcesses(supervised, [1]);
  await supervisor.stopAll();
  expect(await start).toBe("unavailable: the frontend is stopping");
  expect(await supervised.ids()).toEqual([]);
});
