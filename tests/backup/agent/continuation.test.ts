import { expect, test } from "bun:test";
import {
  readUpToDateLogPosition,
  chooseHistoryToAppendTo,
  recordClusterWasNotReplaced,
} from "../../../src/backup/agent/continuation.ts";
import { readArchivedHistory } from "../../../src/backup/archive/archive-objects.ts";
import { formatObjectName, type ParsedObjectName } from "../../../src/backup/archive/layout.ts";
import {
  checksumOfSampleAtOrBefore,
  lineageSinceStandbyFullCopy,
} from "../../../src/engine/kv/state/lineage.ts";
import { VirtualTime } from "../../virtual-time.ts";
import {
  atWaypoint,
  baseName,
  hashName,
  historiesOf,
  logName,
  originName,
  quietName,
  secondMs,
} from "../archive/sample-names.ts";
import { MountedStore } from "./scripted-backup.ts";
import { noopAt, ScriptedMember } from "./scripted-member.ts";

/** The member has six entries, and waypoints at 1, 4 and 5. */
function setUp() {
  const time = new VirtualTime();
  const member = new ScriptedMember(time.clock);
  member.elect();
  member.write("5", "6");
  const find = (names: readonly ParsedObjectName[], ...refuted: readonly string[]) =>
    time.outcomeOf(
      chooseHistoryToAppendTo(
        historiesOf(...names),
        member.readLog(),
        { all: [member], discoverMembers: async () => {} },
        new Set(refuted),
      ),
      100,
    );
  return { time, member, find };
}

const { waypoints } = setUp().member.readLog();
const ownBase = (index: number, branch = 1) =>
  baseName(index, { ...atWaypoint(checksumOfSampleAtOrBefore(waypoints, index)), branch });

test.each<[string, ParsedObjectName[], number]>([
  ["nothing", [], 1],
  ["its own past", [ownBase(3), hashName(3)], 1],
  ["two folders of its own past", [ownBase(3), ownBase(5, 2)], 2],
  ["its own past, and a later history", [ownBase(3), ownBase(9, 2)], 1],
  ["a hash beyond its log", [ownBase(3), hashName(7)], 2],
  ["a note beyond its log", [ownBase(3), quietName(7)], 2],
  ["only a hash", [hashName(3)], 2],
  ["two other histories", [ownBase(8), ownBase(9, 2)], 3],
  ["a folder that has only its origin", [ownBase(9), originName(1, 9, { clusterId: "a", branch: 2 })], 2],
  ["a log of release 0.3 with its times", [logName(1, 3)], 1],
  ["a log of release 0.3 of one entry", [logName(1, 1)], 1],
  ["a log of release 0.3 that ends with an election", [logName(1, 4, { timeMs: secondMs(3) })], 1],
  ["a log of release 0.3 with another time", [logName(1, 6, { timeMs: secondMs(5) })], 2],
  ["a log of release 0.3 with another revision", [logName(1, 3, { timeMs: secondMs(6) })], 2],
])("K5: the history of a cluster whose archive has %s", async (_, names, branch) => {
  expect(await setUp().find(names)).toMatchObject({ history: { branch } });
});

test("K5: without its last entry, an archive of release 0.3 is continued only by the same state", async () => {
  const { member, find } = setUp();
  member.firstIndex = 7;
  expect(await find([logName(1, 6)])).toMatchObject({ history: { branch: 1 } });
  expect(await find([logName(1, 5)])).toMatchObject({ history: { branch: 2 } });
  member.reply = { isCurrent: false };
  expect(await find([logName(1, 5)])).toBe("no member answers");
});

test.each([1, 7])(
  "K5: a base from just before the cluster's first command is continued (the log begins at %p)",
  async (firstIndex) => {
    const { member, find } = setUp();
    member.entries[0] = noopAt(1);
    member.firstIndex = firstIndex;
    expect(await find([baseName(1, { timeMs: 0 })])).toMatchObject({ history: { branch: 1 } });
    // These bases are from other logs: the cluster has no command at 1, and has one at 2.
    expect(await find([baseName(1)])).toMatchObject({ history: { branch: 2 } });
    expect(await find([baseName(2, { timeMs: 0, revision: 1 })])).toMatchObject({ history: { branch: 2 } });
  },
);

test("K5: a base without commands is not continued by a cluster that was restored at a later entry", async () => {
  const { member, find } = setUp();
  member.firstIndex = 4;
  member.reply = { waypoints: waypoints.slice(2) };
  expect(await find([baseName(1, { timeMs: 0 })])).toMatchObject({ history: { branch: 2 } });
});

test("K5: a base without commands is not continued if it may have data, or a later history has replaced it", async () => {
  const { member, find } = setUp();
  member.entries[0] = noopAt(1);
  expect(await find([baseName(1, { timeMs: 0, revision: 50 })])).toMatchObject({ history: { branch: 2 } });
  expect(await find([baseName(1, { timeMs: 0 }), ownBase(9, 2)])).toMatchObject({ history: { branch: 3 } });
});

test("K5: a new history records what it shares with each other one", async () => {
  const { member, find } = setUp();
  const names = [ownBase(2), { ...ownBase(3), index: 9 }, baseName(20, { clusterId: "c" })];
  const origins = [
    { branch: 2, parent: "a", index: 3, parentLastIndex: 9 },
    { branch: 2, parent: "c", index: 0, parentLastIndex: 20 },
  ];
  expect(await find(names)).toMatchObject({ originMarkers: origins, followsLoad: false });
  expect(await find([ownBase(5)], "a")).toMatchObject({ originMarkers: [{ index: 4, parentLastIndex: 5 }] });
  member.reply = { waypoints: lineageSinceStandbyFullCopy(waypoints, 5) };
  expect(await find([ownBase(3)])).toMatchObject({ originMarkers: [{ index: 0 }], followsLoad: true });
  expect(await find([ownBase(9)])).toMatchObject({ followsLoad: false });
});

test.each([{ isCurrent: false }, { clusterId: "b" }])(
  "a member with %j does not speak for the cluster",
  async (reply) => {
    const { time, member } = setUp();
    member.reply = reply;
    expect(await time.outcomeOf(readUpToDateLogPosition(member, "a"), 10)).toBe("the cluster has no leader");
  },
);

test("K3: a cluster that runs beside a later one notes that once", async () => {
  const store = new MountedStore();
  for (const name of [baseName(3), originName(2, 3), originName(0, 0, { clusterId: "c" })])
    await store.put(formatObjectName(name), Buffer.alloc(0));
  for (const [at, isRunning] of [false, true, true].entries())
    await recordClusterWasNotReplaced(
      { store, wallMs: () => at },
      await readArchivedHistory(store, "a"),
      async () => isRunning,
    );
  expect((await readArchivedHistory(store, "a")).markers).toMatchObject([
    { parent: "b", parentLastIndex: 0, timeMs: 1 },
  ]);
});
