import { expect, test } from "bun:test";
import { LingeringFiles } from "../../../../src/engine/storage/copies/lingering-files.ts";
import { logFileName, valueFileName } from "../../../../src/engine/storage/server-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { atSite } from "../../../server/recording/simulated-site.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { FILES, Member, RAISE, STATE_DIR } from "../sample-member.ts";

const log = { warn() {} };

test("P20, G5: a replaced file stays until a copy can have read it, space is short, or the member stops", () =>
  atSite(1, async (site) => {
    const fs = new MemoryDisk().mount();
    let freeBytes = 1e10;
    const lingering = new LingeringFiles({ fs, clock: site.clock, log, freeBytes: async () => freeBytes });
    const replace = (): Promise<void> =>
      fs.writeFile("/a", Buffer.alloc(9)).then(() => lingering.remove("/a"));
    const staysFor = (ms: number): Promise<boolean> => site.sleep(ms).then(() => fs.exists("/a"));
    await replace();
    expect([await staysFor(9000), await staysFor(3000)]).toEqual([true, false]);
    lingering.dataBytes = 1e9;
    await replace();
    expect([await staysFor(59_000), await staysFor(3000)]).toEqual([true, false]);
    await replace();
    freeBytes = 1e8;
    expect(await staysFor(1500)).toBe(false);
    await replace();
    expect(fs.exists("/a")).toBe(false);
    freeBytes = 1e10;
    await replace();
    await lingering.close();
    expect(fs.exists("/a")).toBe(false);
  }));

test.each([true, false])(
  "P15: a replaced log file outlasts the stop only if a segment is damaged (%p)",
  (isDamaged) =>
    atSite(1, async (site) => {
      const fs = new MemoryDisk().mount();
      const first = await Member.create(fs);
      await first.write(RAISE);
      for (const key of "abcdefghij") await first.write(putMany([[key, key.repeat(60)]]));
      await first.checkpoint(async () => void (await first.write(putMany([["later", ""]]))));
      await first.storage.close();
      if (isDamaged) await fs.removeFile(`${FILES.directory}/${valueFileName(1, "values")}`);
      const lingering = new LingeringFiles({ fs, clock: site.clock, log, freeBytes: async () => 1e10 });
      const member = await Member.start(fs, undefined, STATE_DIR, lingering);
      await member.checkpoint();
      await site.sleep(60_000);
      await member.storage.close();
      expect(fs.exists(`${FILES.directory}/${logFileName(1)}`)).toBe(isDamaged);
    }),
);

test("P15, G5: such files go after the repair, and the newest first if they take too much space", () =>
  atSite(1, async (site) => {
    const fs = new MemoryDisk().mount();
    const lingering = new LingeringFiles({ fs, clock: site.clock, log, freeBytes: async () => 1e10 });
    const namesAfter = (ms: number) => site.sleep(ms).then(() => fs.listDirectory("/"));
    lingering.hasDamagedValues = () => true;
    for (const name of [logFileName(1), logFileName(2), "other"]) {
      await fs.writeFile(`/${name}`, Buffer.alloc(9));
      await lingering.remove(`/${name}`);
    }
    expect(await namesAfter(60_000)).toEqual([logFileName(1), logFileName(2)]);
    // Leaves 10 of the bytes that the files may take.
    lingering.dataBytes = 10 - 256 * 1024 * 1024;
    expect(await namesAfter(2000)).toEqual([logFileName(1)]);
    lingering.hasDamagedValues = () => false;
    expect(await namesAfter(2000)).toEqual([]);
  }));

test("P15, P20: such files and recent ones do not displace each other, and each that must go is logged", () =>
  atSite(1, async (site) => {
    const fs = new MemoryDisk().mount();
    const logged: unknown[] = [];
    let freeBytes = 1e10;
    const lingering = new LingeringFiles({
      fs,
      clock: site.clock,
      log: { warn: (_, fields) => logged.push(fields?.["file"]) },
      freeBytes: async () => freeBytes,
    });
    const namesAfterReplacing = async (...names: string[]) => {
      for (const name of names) {
        await fs.writeFile(`/${name}`, Buffer.alloc(9));
        await lingering.remove(`/${name}`);
      }
      await site.sleep(60_000);
      return fs.listDirectory("/");
    };
    lingering.hasDamagedValues = () => true;
    await namesAfterReplacing(logFileName(1));
    // The limit, a sixteenth of the free space, is 64 MiB.
    freeBytes = 2 ** 30;
    await fs.writeFile("/large", Buffer.alloc(2 ** 26));
    await lingering.remove("/large");
    await site.sleep(5000);
    expect(fs.exists("/large")).toBe(true);
    expect(await namesAfterReplacing(logFileName(2))).toEqual([1, 2].map(logFileName));
    expect(logged).toEqual([]);

    freeBytes = 1e8;
    expect(await namesAfterReplacing(logFileName(3), "other")).toEqual([]);
    expect(logged).toEqual([3, 2, 1].map((index) => `/${logFileName(index)}`));
  }));
