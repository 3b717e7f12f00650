import { expect, test } from "bun:test";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { COMMIT_HINT_FILE } from "../../../../src/engine/storage/log/commit-files.ts";
import {
  repairStateFileBitFlip,
  findDamage,
  hasDamagedStateFile,
  isMarkedDamaged,
  markDamaged,
  unmarkDamaged,
} from "../../../../src/engine/storage/rebuild/damage.ts";
import {
  countRebuilds,
  saveDamagedCopy,
  copyDamagedFileWithoutSync,
} from "../../../../src/engine/storage/rebuild/damaged-files.ts";
import { hasIntactEnd, readFragment } from "../../../../src/engine/storage/rebuild/log-fragment.ts";
import {
  lastIndexBeforeDamage,
  readRecoverableState,
} from "../../../../src/engine/storage/rebuild/recoverable-state.ts";
import {
  CORRUPT_MARKER_FILE,
  logFileName,
  STATE_COPY_FILE,
} from "../../../../src/engine/storage/server-files.ts";
import {
  decodeStateFile,
  encodeStateFile,
  type StateFileContent,
} from "../../../../src/engine/storage/state-file.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import {
  DIRECTORY,
  FIRST,
  LAST,
  MIDDLE,
  read,
  recordStart,
  server,
  serverWith,
  STATE,
  flip,
} from "../recovery/damaged-server.ts";
import {
  append,
  configuration,
  group,
  IDENTITY,
  killedServer,
  MEMBERS,
  noop,
  SPREAD,
  term,
} from "../sample-log.ts";
import { FILES } from "../sample-member.ts";

/** Resolves to the server with another state file, and without the copy that would give that away. */
async function withState(change: Partial<StateFileContent>): Promise<FileSystem> {
  const fs = await serverWith(STATE, (bytes) =>
    encodeStateFile({ ...decodeStateFile(STATE, bytes), ...change }),
  );
  await fs.removeFile(`${DIRECTORY}/${STATE_COPY_FILE}`);
  return fs;
}

async function addSnapshotHeader(fs: FileSystem, index: number, clusterId = IDENTITY.clusterId) {
  const header = { clusterId, position: { index, term: 1 }, configuration: SPREAD };
  await fs.writeFile(`${DIRECTORY}/snapshot-${index}.jsonl`, encodeTextRecord(JSON.stringify(header)));
}

async function membersIn(fs: FileSystem) {
  return (await readRecoverableState(fs, FILES, 1)).configuration;
}

test.each<[string, Partial<StateFileContent>, boolean]>([
  ["nothing changed", {}, true],
  ["a term before that of the log", { hardState: term(1) }, false],
  ["a log that has gone on in its term", { log: [1, 5].map(logFileName) }, false],
  ["a log that a later leader has cut", { log: [1, 5].map(logFileName), hardState: term(3) }, true],
  ["a snapshot that a later one has replaced", { snapshot: "snapshot-2.jsonl" }, false],
  ["a snapshot that is lost", { snapshot: "snapshot-4.jsonl" }, true],
])("E1: whether a state file with %s is trusted", async (_, change, isTrusted) => {
  const recoverable = await readRecoverableState(await withState(change), FILES, 1);
  expect(recoverable.stateFileContent !== null).toBe(isTrusted);
  if (!isTrusted) expect(lastIndexBeforeDamage(recoverable)).toBeNull();
});

test("P10: the files of another member or cluster are refused, except a log from before a forced start", async () => {
  await expect(readRecoverableState(await server(), FILES, 2)).rejects.toThrow(
    "belongs to server 1, not to server 2",
  );
  const identity = { ...IDENTITY, clusterId: "next", formerClusters: [IDENTITY.clusterId] };
  const readWith = async (change: Partial<StateFileContent>) =>
    readRecoverableState(await withState({ identity, ...change }), FILES, 1);
  await expect(readWith({ log: [] })).rejects.toThrow("belongs to another cluster than next");
  await expect(readWith({ snapshot: null })).rejects.toThrow(FIRST);
  expect(await readWith({ log: [], snapshot: null })).toMatchObject({
    stateFileContent: { identity },
    logFragments: [],
  });
});

test("without a state file, the log or the snapshot names the cluster and its members", async () => {
  const logged = await killedServer([group(term(1), append(configuration(1, 1, SPREAD), noop(2, 1)))]);
  for (const [fs, members] of [
    [logged, SPREAD],
    [await server(), MEMBERS],
  ] as const) {
    for (const path of [STATE, `${DIRECTORY}/${STATE_COPY_FILE}`]) await fs.removeFile(path);
    expect(await readRecoverableState(fs, FILES, 1)).toMatchObject({
      stateFileContent: null,
      clusterId: IDENTITY.clusterId,
      configuration: members,
      isAuthEnabledInSnapshot: false,
    });
  }
});

test.each([
  ["an older one", 2, IDENTITY.clusterId, MEMBERS],
  ["a newer one", 7, IDENTITY.clusterId, SPREAD],
  ["a newer one with more digits", 10, IDENTITY.clusterId, SPREAD],
  ["that of an interrupted forced start", 11, "next", MEMBERS],
])("P21: without a state file, the newest snapshot names the members: %s", async (_, index, id, members) => {
  const fs = await serverWith(STATE, () => null);
  await addSnapshotHeader(fs, index, id);
  expect(await membersIn(fs)).toEqual(members);
});

test("P21: a snapshot without a readable header gives way to the one before it", async () => {
  const fs = await serverWith(STATE, () => null);
  await addSnapshotHeader(fs, 7);
  await fs.writeFile(`${DIRECTORY}/snapshot-9.jsonl`, Buffer.alloc(100));
  expect(await membersIn(fs)).toEqual(SPREAD);
});

test.each([[[STATE]], [[STATE, `${DIRECTORY}/${STATE_COPY_FILE}`]]])(
  "P21: the only snapshot does not count if an interrupted forced start has left it, and %j is lost",
  async (lost) => {
    const fs = await killedServer([group(term(1), append(configuration(1, 1, MEMBERS)))]);
    await addSnapshotHeader(fs, 2, "next");
    for (const path of lost) await fs.removeFile(path);
    expect(await membersIn(fs)).toEqual(MEMBERS);
  },
);

test("P21: entries from before a member has rejoined do not name the members", async () => {
  const fs = await killedServer([group(term(1), append(configuration(1, 1, SPREAD)))]);
  const state = decodeStateFile(STATE, await read(fs, STATE));
  await fs.writeFile(STATE, encodeStateFile({ ...state, identity: { ...IDENTITY, membersFrom: 9 } }));
  expect(await membersIn(fs)).toEqual(MEMBERS);
});

test("P21: a log from before the snapshot does not name the members", async () => {
  const fs = await killedServer([group(term(1), append(configuration(1, 1, MEMBERS)))]);
  await fs.removeFile(STATE);
  await addSnapshotHeader(fs, 7);
  expect(await membersIn(fs)).toEqual(SPREAD);
});

test("P21: an older state file does not hide the members of a later snapshot or log", async () => {
  const compacted = await withState({ snapshot: "snapshot-2.jsonl" });
  await addSnapshotHeader(compacted, 7);
  const logged = await killedServer([group(term(1), append(configuration(1, 1, SPREAD)))]);
  await logged.writeFile(STATE, await read(await killedServer([]), STATE));
  expect([await membersIn(compacted), await membersIn(logged)]).toEqual([SPREAD, SPREAD]);
});

test.each([
  [12, true, false, 12],
  [10, true, true, 10],
  [12, false, false, null],
  [10, false, false, 10],
  [10, false, true, null],
  [8, true, false, 10],
  [8, true, true, null],
])(
  "P17: a log of 10 entries with a mark at %d (exact: %p, damaged end: %p) has ended at %p",
  async (index, isExact, hasDamagedEnd, end) => {
    const recoverable = await readRecoverableState(await server(), FILES, 1);
    Object.assign(recoverable.logFragments.at(-1) ?? {}, { hasDamagedEnd });
    expect(
      lastIndexBeforeDamage({
        ...recoverable,
        syncedLogEnd: { index, term: 2, coversAllAckedEntries: isExact },
      }),
    ).toBe(end);
  },
);

test.each<[string, (bytes: Buffer) => Buffer, number[], boolean]>([
  ["no damage", (bytes) => bytes, [7, 8, 9, 10], true],
  ["a zeroed header", (bytes) => bytes.fill(0, 0, recordStart(bytes, 1)), [8, 9, 10], true],
  [
    "a zeroed header and a later newline",
    (bytes) =>
      bytes.fill("\n", recordStart(bytes, 2), recordStart(bytes, 2) + 1).fill(0, 0, recordStart(bytes, 1)),
    [8, 10],
    true,
  ],
  [
    "a zeroed record",
    (bytes) => bytes.fill(0, recordStart(bytes, 2), recordStart(bytes, 3)),
    [7, 8, 10],
    true,
  ],
  ["a cut record", (bytes) => bytes.subarray(0, recordStart(bytes, 3) + 1), [7, 8, 9], false],
  [
    "a stale record",
    (bytes) =>
      Buffer.concat([
        bytes.subarray(0, recordStart(bytes, 3)),
        bytes.subarray(recordStart(bytes, 2), recordStart(bytes, 3)),
      ]),
    [7, 8, 9],
    false,
  ],
  ["no content", () => Buffer.alloc(0), [], false],
])("P14: the terms that are readable in a log file with %s", async (_, change, indexes, isEndIntact) => {
  const fragment = readFragment(logFileName(8), change(await read(await server(), LAST)));
  expect([[...fragment.terms.keys()], hasIntactEnd(fragment)]).toEqual([indexes, isEndIntact]);
});

test.each([
  [[], false],
  [["snapshot-3.jsonl"], false],
  [[STATE_COPY_FILE], false],
  [["snapshot-3.jsonl", STATE_COPY_FILE], true],
  [["snapshot-3.jsonl", COMMIT_HINT_FILE], true],
  [[logFileName(1)], true],
])("P7: a directory with %j has lost its state file: %p", async (names, isDamaged) => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory(DIRECTORY);
  for (const name of names) await fs.writeFile(`${DIRECTORY}/${name}`, Buffer.of(1));
  expect([await hasDamagedStateFile(fs, FILES), await repairStateFileBitFlip(fs, FILES)]).toEqual([
    isDamaged,
    false,
  ]);
});

test("P4: a missing directory is damage, but foreign files and a corrupt member are not rebuilt", async () => {
  const fs = await server();
  expect(await findDamage(fs, FILES, 2)).toBeNull();
  await fs.removeFile(MIDDLE);
  expect(await findDamage(fs, FILES, 1)).not.toBeNull();
  await fs.writeFile(`${DIRECTORY}/${CORRUPT_MARKER_FILE}`, Buffer.of());
  expect(await findDamage(fs, FILES, 1)).toBeNull();
  for (const name of (await fs.listDirectory(DIRECTORY)) ?? []) await fs.removeFile(`${DIRECTORY}/${name}`);
  await fs.removeDirectory(DIRECTORY);
  expect(await findDamage(fs, FILES, 1)).toMatchObject({ path: STATE });
  await fs.removeFile(STATE);
  expect(await findDamage(fs, FILES, 1)).toBeNull();
});

test("the mark of damage is removed, and only the copies of rebuilds are counted, durably", async () => {
  const disk = new MemoryDisk();
  const fs = await killedServer([], {}, disk);
  await markDamaged(fs, FILES);
  await unmarkDamaged(fs, FILES);
  expect(isMarkedDamaged(fs, FILES)).toBe(false);
  await copyDamagedFileWithoutSync(fs, DIRECTORY, STATE);
  expect(await read(fs, `${DIRECTORY}/damaged-running-1-server_1.json`)).toEqual(await read(fs, STATE));
  await saveDamagedCopy(fs, FILES, { name: "x", bytes: Buffer.of(1) });
  expect(await countRebuilds(disk.copyDurableState().mount(), FILES)).toBe(1);
});

test("a flipped bit in the number of the format is damage, and not a later release", async () => {
  const fs = await serverWith(STATE, (bytes) =>
    flip(bytes.toString().search(/(?<="format": ?)\d/), 2)(bytes),
  );
  expect([
    await hasDamagedStateFile(fs, FILES),
    await repairStateFileBitFlip(fs, FILES),
    await hasDamagedStateFile(fs, FILES),
  ]).toEqual([true, true, false]);
});
