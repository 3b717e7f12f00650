import { expect, test } from "bun:test";
import { LingeringFiles } from "../../../../src/engine/storage/copies/lingering-files.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { atSite } from "../../../server/recording/simulated-site.ts";

test("P20, G5: a replaced file stays until a copy can have read it, space is short, or the member stops", () =>
  atSite(1, async (site) => {
    const fs = new MemoryDisk().mount();
    let freeBytes = 1e10;
    const lingering = new LingeringFiles({ fs, clock: site.clock, freeBytes: async () => freeBytes });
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
