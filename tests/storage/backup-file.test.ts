import { expect, test } from "bun:test";
import { hash } from "node:crypto";
import { readBackupFile, withTrailer } from "../../src/storage/backup-file.ts";
import { chunksOf } from "../../src/storage/snapshot-file.ts";
import { onBothFileSystems } from "./both-file-systems.ts";
import { sampleMachine, writeSnapshot } from "./sample-snapshot.ts";

onBothFileSystems((fresh) => {
  test("a backup is read with the trailer that etcdctl needs, unless a byte is wrong or missing", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/backup`;
    await writeSnapshot(fs, path, sampleMachine());
    const { info } = await readBackupFile(fs, path);
    const bytes = Buffer.concat(await Array.fromAsync(withTrailer(chunksOf(fs, path))));
    expect(bytes.length % 512).toBe(32);
    expect(bytes.subarray(-32).toString("hex")).toBe(hash("sha256", bytes.subarray(0, -32)));
    await fs.writeFile(path, bytes);
    expect((await readBackupFile(fs, path)).info).toEqual(info);
    for (const damaged of [bytes.subarray(0, -1), bytes.with(info.totalBytes, 1), bytes.with(200, 0)]) {
      await fs.writeFile(path, damaged);
      await expect(readBackupFile(fs, path)).rejects.toMatchObject({ code: "corruption" });
    }
  });
});
