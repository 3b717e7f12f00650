import { expect, mock, test } from "bun:test";
import {
  readArchivedHistory,
  writeLogObject,
  writeMarker,
} from "../../../src/backup/archive/archive-objects.ts";
import { waitUntilArchiveCoversTime, knownIdleUntilMs } from "../../../src/backup/archive/quiet-time.ts";
import { supersededIdleMarkers } from "../../../src/backup/maintenance/expiry.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { pause } from "../../../src/base/clock.ts";
import { longTest } from "../../long-test.ts";
import { historiesOf, quietName, secondMs } from "../archive/sample-names.ts";
import { ScriptedBackup } from "./scripted-backup.ts";
import { noopAt } from "./scripted-member.ts";

async function quietBackup() {
  const backup = new ScriptedBackup();
  const { store, member, clock } = backup;
  const wallMs = () => secondMs(1) + clock.nowMs();
  store.nowMs = wallMs;
  const { agent } = backup.start({ uploadIntervalMs: 60_000 });
  await backup.pass(300);
  await backup.write("4");
  await backup.pass(2000);
  const coveredMs = async () => knownIdleUntilMs(await readArchivedHistory(store, "a"), wallMs());
  const onWait = mock();
  const wait = (timeMs: number) =>
    waitUntilArchiveCoversTime(store, timeMs, {
      wallMs,
      pause: (ms) => pause(clock, ms),
      onWaitStarted: onWait,
    });
  return { backup, store, member, agent, wallMs, coveredMs, wait, onWait };
}

test.each<[string, boolean, (backup: ScriptedBackup) => unknown]>([
  ["nothing happens", true, () => {}],
  ["a leader is elected", true, ({ member }) => member.elect()],
  [
    "another agent has uploaded an election",
    true,
    ({ member, store }) => {
      member.elect();
      return writeLogObject(store, {
        clusterId: "a",
        entries: [noopAt(5)],
        revision: 4,
        firstTimeMs: 0,
        timeMs: 0,
      });
    },
  ],
  ["a write waits for its upload", false, ({ member }) => member.write("5")],
  ["no member answers", false, ({ member }) => member.fail()],
  ["the member has no leader", false, ({ member }) => (member.reply = { isCurrent: false })],
  ["another cluster answers", false, ({ member }) => (member.reply = { clusterId: "b" })],
  ["the agent's clock is ahead", false, ({ member }) => (member.reply = { timeOfDayMs: secondMs(30) })],
  [
    "the last write is lost with its note",
    false,
    ({ member, store }) => {
      member.fail("TakeBase");
      store.lose(/log|quiet/);
    },
  ],
])("K3: if %s, a running agent covers the time after the archived writes: %p", async (_, covers, change) => {
  const { backup, wallMs, coveredMs } = await quietBackup();
  await change(backup);
  const timeMs = wallMs();
  await backup.pass(5000);
  expect((await coveredMs()) > timeMs).toBe(covers);
});

test("K7: a note that cannot be written is logged, and is no fault of the archive", async () => {
  const { backup, store } = await quietBackup();
  store.isFull = true;
  await backup.pass(5000);
  expect(backup.linesWith("cannot note")).toHaveLength(1);
  expect(backup.report).toMatchObject({ fault: "", archivedIndex: 4 });
});

longTest(
  "K3: notes do not pile up while the storage refuses deletes, and are frequent again afterwards",
  async () => {
    const { backup, store, wallMs, coveredMs } = await quietBackup();
    const noteCount = () => [...store.objects.keys()].filter((name) => name.includes("/quiet/")).length;
    store.beforeCall = (operation) => {
      if (operation === "delete") throw new RaftKvError("unavailable", "the object is locked");
    };
    await backup.pass(20 * 60_000);
    expect(noteCount()).toBe(300);
    expect(backup.linesWith("only once an hour")).toHaveLength(1);
    store.beforeCall = () => {};
    await backup.pass(5 * 60_000);
    expect(wallMs() - (await coveredMs())).toBeLessThan(5000);
  },
);

longTest(
  "K3: an archive with many notes that cannot be deleted gets one an hour, and one at a stop",
  async () => {
    const backup = new ScriptedBackup();
    const { store } = backup;
    for (let timeMs = 1; timeMs <= 300; timeMs++)
      await writeMarker(store, { kind: "quiet", clusterId: "a", index: 3, timeMs });
    const earlier = store.mount();
    store.delete = () => Promise.reject(new RaftKvError("unavailable", "the object is locked"));
    const { agent } = backup.start({ listingIntervalMs: 60_000 });
    await backup.pass(90_000);
    for (const [name, object] of earlier) store.objects.set(name, object);
    const { size } = store.objects;
    await backup.pass(65 * 60_000);
    expect(store.objects.size).toBe(size + 1);
    expect(await backup.outcomeOf(agent.stop(), 2000)).toBeUndefined();
    expect(store.objects.size).toBe(size + 2);
  },
);

test("K3: a restore of the present waits for the next note, but not for an agent that has fallen silent", async () => {
  const { backup, agent, wallMs, coveredMs, wait, onWait } = await quietBackup();
  const timeMs = wallMs();
  expect(await backup.outcomeOf(wait(timeMs), 3100)).toBeUndefined();
  expect(await coveredMs()).toBeGreaterThanOrEqual(timeMs);
  expect(await backup.outcomeOf(wait(timeMs))).toBeUndefined();
  expect(onWait.mock.calls).toEqual([[16_000]]);
  agent.abort();
  expect(await backup.outcomeOf(wait(wallMs()), 8100)).toBeUndefined();
  expect(await backup.outcomeOf(wait(wallMs()))).toBeUndefined();
});

test("K4: a note from the future does not replace the newest usable one", () => {
  const [history] = historiesOf(quietName(3, 10), quietName(3, 20), quietName(3, 90));
  expect(supersededIdleMarkers(requireDefined(history, "it has notes"), secondMs(30))).toMatchObject([
    quietName(3, 10),
  ]);
});

test.each([
  [3, "v1", { samples: [], checksum: 0 }],
  [4, "v2", {}],
])("O1: at cluster version %d, all notes end in %s", async (_, ending, lineage) => {
  const backup = new ScriptedBackup();
  const { member, store } = backup;
  const lineageAt = member.lineageAt.bind(member);
  member.lineageAt = (index) => ({ ...lineageAt(index), ...lineage });
  for (const clusterId of ["a", "b", "a"]) {
    member.reply = { clusterId };
    const { agent } = backup.start();
    await backup.pass(3000);
    expect(await backup.outcomeOf(agent.stop(), 2000)).toBeUndefined();
  }
  const notes = [...store.objects.keys()].filter((name) => /quiet|origin/.test(name));
  expect(new Set(notes.map((name) => name.replace(/\/\d.*\./, " ")))).toEqual(
    new Set(["a/quiet", "b/quiet", "a/origin", "b/origin"].map((folder) => `${folder} ${ending}`)),
  );
});
