import { expect, test, spyOn } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { EndMark } from "../../../../src/engine/storage/log/end-mark.ts";
import { END_MARK } from "../../../../src/engine/storage/server-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

test.each(["overwrite", "sync"] as const)(
  "an end mark whose first %s fails closes its file",
  async (operation) => {
    const fs = new MemoryDisk().mount();
    await fs.makeDirectory("state");
    const file = await fs.openAppend(`state/${END_MARK}`);
    spyOn(fs, "openAppend").mockResolvedValue(file);
    spyOn(file, operation).mockImplementation(() => {
      throw new RaftKvError("io", "EIO");
    });
    const close = spyOn(file, "close");
    await expect(EndMark.open(fs, "state", "c", { index: 1, term: 1 })).rejects.toThrow("EIO");
    expect(close).toHaveBeenCalledTimes(1);
  },
);
