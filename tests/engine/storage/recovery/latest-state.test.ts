import { expect, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { forceNewClusterOnDisk } from "../../../../src/engine/storage/recovery/forced-cluster.ts";
import { chooseLatestReadableFiles } from "../../../../src/engine/storage/recovery/latest-state.ts";
import { readStoppedServerFiles } from "../../../../src/engine/storage/recovery/stopped-server.ts";
import { logFileName, segmentFileName } from "../../../../src/engine/storage/server-files.ts";
import { decodeStateFile } from "../../../../src/engine/storage/state-file.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { FILES, Member, RAISE, STATE_DIR } from "../sample-member.ts";
import { read } from "./damaged-server.ts";

const LOG = `${FILES.directory}/${logFileName(1)}`;
const segmentPath = (part: "keys" | "values") => `${FILES.directory}/${segmentFileName(1, part)}`;

/** Resolves to a member with a checkpoint of its first 15 keys, and its whole log. */
async function stoppedMember(total = 20): Promise<FileSystem> {
  const member = await Member.create(new MemoryDisk().mount());
  await member.write(RAISE);
  let keys = 0;
  const writeUpTo = async (count: number) => {
    for (; keys < count; keys++) await member.write(putMany([[String(keys), "v".repeat(60)]]));
  };
  await writeUpTo(15);
  await member.checkpoint(() => writeUpTo(total));
  await member.storage.close();
  return member.fs;
}

async function latest(fs: FileSystem) {
  return chooseLatestReadableFiles(
    fs,
    FILES.directory,
    decodeStateFile(FILES.stateFile, await read(fs, FILES.stateFile)),
  );
}

function force(fs: FileSystem) {
  return forceNewClusterOnDisk(fs, STATE_DIR, 1, {
    newClusterId: "b",
    revisionBump: 0,
    nowMs: 0,
    checkBeforeChangingFiles: async () => {},
  });
}

test.each([15, 20])("the search ends at an intact newest snapshot, with %d keys", async (total) => {
  const fs = await stoppedMember(total);
  const replaced = `${FILES.directory}/snapshot-5.jsonl`;
  await fs.writeFile(replaced, Buffer.from("replaced"));
  using reads = spyOn(fs, "openRead");
  expect((await latest(fs)).stateFileContent.snapshot).toBe("snapshot-16.jsonl");
  const paths = reads.mock.calls.map(([path]) => path);
  expect(paths).toContain(`${FILES.directory}/snapshot-16.jsonl`);
  expect(paths).not.toContain(replaced);
});

test("the state file serves if the directory cannot be listed", async () => {
  const fs = await stoppedMember();
  spyOn(fs, "listDirectory").mockRejectedValue(new RaftKvError("corruption", "EIO"));
  expect((await latest(fs)).stateFileContent.snapshot).toBe("snapshot-16.jsonl");
});

test.each(["keys", "values"] as const)("a whole log replaces a lost file of %s", async (part) => {
  const fs = await stoppedMember();
  await fs.removeFile(segmentPath(part));
  const { entries, stateFileDamage } = await readStoppedServerFiles(fs, STATE_DIR, 1);
  expect([entries.length, stateFileDamage]).toEqual([21, expect.stringContaining(segmentPath(part))]);
});

test("B5: a cluster can be forced from a whole log beside a lost file of keys", async () => {
  const fs = await stoppedMember();
  await fs.removeFile(segmentPath("keys"));
  expect(await force(fs)).toMatchObject({ keyCount: 20, lostLogTailMessage: null });
  expect((await Member.start(fs)).machine.appliedIndex).toBe(22);
});

test("a log that ends before the checkpoint does not replace it, and the lost file is named", async () => {
  const fs = await stoppedMember();
  await fs.removeFile(segmentPath("keys"));
  await fs.writeFile(LOG, (await read(fs, LOG)).subarray(0, 600));
  expect((await latest(fs)).snapshotDamage).toContain(segmentPath("keys"));
  await expect(force(fs)).rejects.toMatchObject({ code: "corruption" });
});
