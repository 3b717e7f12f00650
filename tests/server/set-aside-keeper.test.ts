import { expect } from "bun:test";
import { LOW_DISK_SPACE_THRESHOLD_BYTES } from "../../src/engine/node/maintenance/disk-policy.ts";
import { EARLIER_INCARNATION_MARKER_FILE } from "../../src/engine/storage/server-files.ts";
import { DATA_DIRECTORY } from "../../src/sim/lifecycle/drive.ts";
import { longTest } from "../long-test.ts";
import { atSite } from "./recording/simulated-site.ts";

longTest("P15: set-aside files stay on a small disk until their space is needed", () =>
  atSite(1, async (site) => {
    const [member] = site.machines;
    const { disk, volume } = member.drive;
    const hasSetAside = (): boolean => volume.files().some(({ path }) => path.includes("set-aside-"));
    disk.capacityBytes = LOW_DISK_SPACE_THRESHOLD_BYTES / 2;
    await site.bootstrap();
    await member.stop();
    await disk
      .mount()
      .writeFile(`${DATA_DIRECTORY}/server_0/${EARLIER_INCARNATION_MARKER_FILE}`, new Uint8Array());
    member.start();
    await site.requireEventually("the member has rejoined", () => site.isEligibleToVote(member));
    await site.sleep(30_000);
    expect(hasSetAside()).toBe(true);
    disk.capacityBytes = disk.usedBytes;
    expect(await site.pollUntil(() => !hasSetAside(), 30_000)).toBe(true);
  }),
);
