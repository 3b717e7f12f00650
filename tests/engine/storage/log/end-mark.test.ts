import { expect, test, spyOn } from "bun:test";
import { makeDirectoryDurably } from "../../../../src/engine/storage/fs/durable-files.ts";
import { EndMark, readEndMark } from "../../../../src/engine/storage/log/end-mark.ts";
import { END_MARK_FILE } from "../../../../src/engine/storage/server-files.ts";
import { MemoryDisk, type FileFaultChooser } from "../../../../src/sim/world/memory-file-system.ts";
import { watchOpenFiles } from "../sample-member.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";

const at = (index: number) => ({ index, term: 2 });

async function markAtFive(plan?: FileFaultChooser) {
  const disk = new MemoryDisk();
  const fs = disk.mount(plan);
  const open = watchOpenFiles(fs);
  await makeDirectoryDurably(fs, "d");
  const mark = await EndMark.open(fs, "d", "c", at(5));
  await fs.syncDirectory("d");
  return {
    disk,
    fs,
    mark,
    open,
    afterKill: () => readEndMark(fs, "d", "c"),
    afterPowerCut: () => readEndMark(disk.copyDurableState().mount(), "d", "c"),
  };
}

test("P17: a mark is exact after a kill or a stop, and only a lower bound after a power cut", async () => {
  const { fs, mark, afterKill, afterPowerCut } = await markAtFive();
  mark.advance(at(7));
  expect([await afterKill(), await afterPowerCut()]).toEqual([
    { ...at(7), coversAllAckedEntries: true },
    { ...at(5), coversAllAckedEntries: false },
  ]);
  await mark.recordCleanStop();
  expect(await afterPowerCut()).toEqual({ ...at(7), coversAllAckedEntries: true });
  await EndMark.open(fs, "d", "c", at(7));
  expect(await afterPowerCut()).toEqual({ ...at(7), coversAllAckedEntries: false });
  expect(await readEndMark(fs, "d", "another cluster")).toBeNull();
});

test("P17: a retreat is durable, and never moves the mark ahead", async () => {
  const { mark, afterPowerCut } = await markAtFive();
  await mark.moveBackTo(at(3));
  await mark.moveBackTo(at(4));
  expect([mark.end, await afterPowerCut()]).toMatchObject([at(3), at(3)]);
});

test("P17: a mark that cannot retreat on a full disk is emptied, and other errors are thrown", async () => {
  let message = "";
  const { mark, afterPowerCut } = await markAtFive(({ name }) =>
    name === "append.overwrite" && message !== "" ? { kind: "refuse", message } : null,
  );
  message = "ENOSPC: no space";
  await mark.moveBackTo(at(3));
  expect(await afterPowerCut()).toBeNull();
  message = "EIO";
  expect(() => mark.advance(at(4))).toThrow("EIO");
});

test("P17: a damaged or deleted mark is written again, and no file stays open", async () => {
  const { fs, mark, open, afterKill } = await markAtFive();
  await fs.writeFile(`d/${END_MARK_FILE}`, Buffer.from("damaged"));
  expect(await afterKill()).toBeNull();
  mark.rewrite();
  expect(await afterKill()).toMatchObject(at(5));
  await fs.removeFile(`d/${END_MARK_FILE}`);
  await Promise.all([mark.sync(), mark.close()]);
  expect([await afterKill(), open]).toEqual([{ ...at(5), coversAllAckedEntries: true }, []]);
});

test.each(["overwrite", "sync"] as const)(
  "an end mark whose first %s fails closes its file",
  async (operation) => {
    const fs = new MemoryDisk().mount();
    await fs.makeDirectory("state");
    const file = await fs.openAppend(`state/${END_MARK_FILE}`);
    spyOn(fs, "openAppend").mockResolvedValue(file);
    spyOn(file, operation).mockImplementation(() => {
      throw new RaftKvError("io", "EIO");
    });
    const close = spyOn(file, "close");
    await expect(EndMark.open(fs, "state", "c", { index: 1, term: 1 })).rejects.toThrow("EIO");
    expect(close).toHaveBeenCalledTimes(1);
  },
);
