import { expect, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { ArchiveProgress } from "../../../../src/engine/node/feed/archive-progress.ts";
import type { NodeContext } from "../../../../src/engine/node/node-parts.ts";
import { FileRetention } from "../../../../src/engine/node/maintenance/file-retention.ts";
import { isLogFile, segmentFileName } from "../../../../src/engine/storage/server-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { members } from "../../raft/raft-values.ts";
import { FILES, Member, RAISE } from "../../storage/sample-member.ts";
import { FakeContext } from "../fake-context.ts";

/** A member with real files. Each checkpoint replaces one log file of about 600 bytes. */
class Holding extends FakeContext {
  readonly fs = new MemoryDisk().mount();
  readonly snapshots = { entries: 1000, bytes: 1000 };
  readonly fileRetentionOptions = { heldFileBudgetBytes: 1e6, keepForExternalDirCopyMs: 0 };
  readonly raft = {
    leaderId: 1 as number | null,
    matchOrSnapshotIndexes: new Map<number, number>(),
    voters: [0, 1, 2],
    status: () => ({ configuration: members(this.raft.voters) }),
  };
  archives = new ArchiveProgress(this.clock);
  member!: Member;
  retention!: FileRetention;

  static async create(): Promise<Holding> {
    const holding = new Holding();
    holding.#attach(await Member.create(holding.fs));
    await holding.member.write(RAISE);
    return holding;
  }

  #attach(member: Member): void {
    const { storage } = member;
    this.member = member;
    this.archives = new ArchiveProgress(this.clock);
    const context = { ...this, storage } as unknown as NodeContext;
    this.retention = new FileRetention(
      context,
      requireDefined(storage.replacedFiles, "real storage"),
      this.archives,
    );
  }

  async restart(): Promise<void> {
    await this.retention.stop();
    await this.member.storage.close();
    this.#attach(await Member.start(this.fs));
  }

  /** Resolves to the last entry. */
  async checkpoint(): Promise<number> {
    for (const key of "abcde") await this.member.write(putMany([[key, key.repeat(80)]]));
    await this.member.checkpoint();
    return this.member.durableIndex;
  }

  report(archive: string, neededIndex: number): void {
    this.archives.tryRecordAgentReport({ agentId: archive, archive, archivedIndex: 0, neededIndex });
  }

  async logFilesAfter(seconds: number): Promise<number> {
    for (let step = 0; step < 4 * seconds; step++) await this.pass(250);
    return ((await this.fs.listDirectory(FILES.directory)) ?? []).filter(isLogFile).length;
  }
}

test("K2: an archive holds its files however long its agent is silent, also beside another agent and across a restart", async () => {
  const holding = await Holding.create();
  holding.report("silent", 1);
  const first = await holding.checkpoint();
  await holding.checkpoint();
  await holding.pass(60_000);
  holding.report("busy", 1000);
  expect(await holding.logFilesAfter(2)).toBe(2);
  await holding.restart();
  holding.archives.setRegisteredArchives(["silent"]);
  holding.report("silent", 0);
  expect(await holding.logFilesAfter(5)).toBe(2);
  holding.report("silent", first + 1);
  expect([await holding.logFilesAfter(2), holding.events]).toEqual([1, []]);
});

test("a hold that exceeds the budget is one event, and holds nothing until it moves on", async () => {
  const holding = await Holding.create();
  holding.fileRetentionOptions.heldFileBudgetBytes = 1000;
  holding.report("a", 1);
  await holding.checkpoint();
  expect(await holding.logFilesAfter(2)).toBe(1);
  await holding.checkpoint();
  expect(await holding.logFilesAfter(2)).toBe(0);
  const last = await holding.checkpoint();
  expect([await holding.logFilesAfter(2), holding.events]).toEqual([0, ["holdDropped"]]);
  holding.report("a", last + 1);
  await holding.checkpoint();
  expect(await holding.logFilesAfter(2)).toBe(1);
});

test("a follower holds the log until it has it, or a snapshot costs less", async () => {
  const holding = await Holding.create();
  holding.raft.matchOrSnapshotIndexes.set(2, 1);
  const first = await holding.checkpoint();
  await holding.checkpoint();
  expect(await holding.logFilesAfter(60)).toBe(2);
  holding.raft.matchOrSnapshotIndexes.set(2, first);
  expect(await holding.logFilesAfter(2)).toBe(1);
  holding.snapshots.entries = 1;
  // The values are compacted, so the data stays small.
  Object.assign(holding.member.storage.snapshotInfo ?? {}, { totalBytes: 100 });
  expect([await holding.logFilesAfter(2), holding.events]).toEqual([0, ["holdDropped"]]);
});

test("a member without a leader keeps what it has", async () => {
  const holding = await Holding.create();
  holding.raft.leaderId = null;
  await holding.checkpoint();
  await holding.restart();
  expect(await holding.logFilesAfter(30)).toBe(1);
  holding.raft.leaderId = 0;
  expect([await holding.logFilesAfter(2), holding.events]).toEqual([0, []]);
});

test("P20, G5: a file stays until a copy can have read it, space is short, or the member stops", async () => {
  const holding = await Holding.create();
  holding.fileRetentionOptions.keepForExternalDirCopyMs = 10_000;
  await holding.checkpoint();
  expect([await holding.logFilesAfter(9), await holding.logFilesAfter(3)]).toEqual([1, 0]);
  await holding.checkpoint();
  holding.diskSpace.availableBytes = 1e8;
  expect(await holding.logFilesAfter(2)).toBe(0);
  holding.diskSpace.availableBytes = 1e10;
  await holding.checkpoint();
  await holding.retention.stop();
  expect([await holding.logFilesAfter(0), holding.events]).toEqual([0, []]);
  expect(holding.member.storage.replacedFiles?.isEmpty).toBe(true);
});

test.each([
  ["ENOSPC", 0],
  ["EMFILE", 1],
])("I8: after %s, %d files are held", async (code, count) => {
  const holding = await Holding.create();
  holding.report("a", 1);
  await holding.checkpoint();
  const cause = Object.assign(new Error(code), { code });
  void holding.diskSpace.waitToRetryWrite(new RaftKvError("diskFull", code, { cause }));
  holding.retention.deleteHeldFilesIfDiskFull();
  await holding.pass(0);
  expect(await holding.logFilesAfter(0)).toBe(count);
});

test.each([
  [false, 0],
  [true, 1],
])(
  "P15: the only voter deletes a log file only if its values read back (damaged: %p)",
  async (isDamaged, count) => {
    const holding = await Holding.create();
    holding.raft.voters = [1];
    // The one file takes more than half of it.
    holding.fileRetentionOptions.heldFileBudgetBytes = 1000;
    await holding.checkpoint();
    await holding.restart();
    const path = `${FILES.directory}/${segmentFileName(1, "values")}`;
    const bytes = requireDefined(await holding.fs.readFile(path), "the file");
    if (isDamaged) await holding.fs.writeFile(path, bytes.with(9, 0));
    expect(await holding.logFilesAfter(10)).toBe(count);
    expect([holding.member.storage.hasDamagedValues, holding.failures]).toEqual([isDamaged, []]);
  },
);

test("K2, P15: at the only voter, an archive that fills the budget costs no other archive a file", async () => {
  const holding = await Holding.create();
  holding.raft.voters = [1];
  holding.fileRetentionOptions.heldFileBudgetBytes = 3000;
  holding.archives.setRegisteredArchives(["silent"]);
  for (let n = 0; n < 12; n++) {
    holding.report("busy", holding.member.durableIndex + 1);
    await holding.checkpoint();
    await holding.logFilesAfter(3);
  }
  // The one event is about the silent archive.
  expect(holding.events).toEqual(["holdDropped"]);
});
