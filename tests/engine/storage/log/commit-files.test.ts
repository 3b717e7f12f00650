import { expect, test } from "bun:test";
import { termsOf } from "../../../../src/engine/raft/persistent-state.ts";
import { LOG_ORIGIN } from "../../../../src/engine/raft/snapshot-position.ts";
import {
  COMMIT_HINT_FILE,
  CommitIndexFiles,
  CLEAN_STOP_FILE,
} from "../../../../src/engine/storage/log/commit-files.ts";
import { isServerDataFile } from "../../../../src/engine/storage/server-files.ts";
import { onBothFileSystems } from "../fs/both-file-systems.ts";
import { noop } from "../sample-log.ts";

const LOG = termsOf({ base: LOG_ORIGIN, entries: [noop(1, 1), noop(2, 1)] });

onBothFileSystems((fresh) => {
  test("P12: a stop mark counts for one start, and the hint stays", async () => {
    const { fs, directory } = await fresh();
    await fs.makeDirectory(directory);
    const files = new CommitIndexFiles(fs, directory, "a");
    await files.save({ index: 2, term: 1 }, true);
    expect(await files.readIndexAndDeleteCleanStopFile(LOG)).toEqual({
      committed: { index: 2, coversServed: true },
    });
    expect(await files.readIndexAndDeleteCleanStopFile(LOG)).toEqual({
      committed: { index: 2, coversServed: false },
    });
  });

  test("P12: what is torn, of another cluster or not in the log is ignored", async () => {
    const { fs, directory } = await fresh();
    await fs.makeDirectory(directory);
    const files = new CommitIndexFiles(fs, directory, "a");
    for (const [cluster, index, term] of [
      ["b", 2, 1],
      ["a", 3, 1],
      ["a", 2, 2],
    ] as const) {
      await new CommitIndexFiles(fs, directory, cluster).save({ index, term }, true);
      expect(await files.readIndexAndDeleteCleanStopFile(LOG)).toEqual({});
    }
    await fs.writeFile(`${directory}/${COMMIT_HINT_FILE}`, Buffer.from('00000000 {"clus'));
    expect(await files.readIndexAndDeleteCleanStopFile(LOG)).toEqual({});
  });
});

test("P12: the stop mark has a name that earlier releases delete as left over", () => {
  expect(isServerDataFile(CLEAN_STOP_FILE)).toBe(true);
});
