import { expect, test } from "bun:test";
import { WorkloadClients } from "../../../../src/sim/lifecycle/clients.ts";
import {
  restoreMemberFilesFromCopy,
  requireAllWritesServed,
} from "../../../../src/sim/lifecycle/file-copies.ts";
import type { SimMachine } from "../../../../src/sim/lifecycle/machine.ts";
import { truncateLastLogFile, destroyStateFile } from "../../../../src/sim/lifecycle/mixed-damage.ts";
import type { ClusterSite } from "../../../../src/sim/lifecycle/site.ts";
import { atSite } from "../../recording/simulated-site.ts";
import { longTest } from "../../../long-test.ts";

type Story = (
  site: ClusterSite,
  clients: WorkloadClients,
  m0: SimMachine,
  m1: SimMachine,
  m2: SimMachine,
) => Promise<void>;

/** Runs the story when all members are killed, and m2 lacks the last writes. */
function withOneBehind(story: Story): Promise<void> {
  return atSite(1, async (site) => {
    const [m0, m1 = m0, m2 = m0] = site.machines;
    const clients = new WorkloadClients(site, { done: 0, unknown: 0, failed: 0 });
    await site.bootstrap();
    await requireAllWritesServed(site, clients);
    m2.kill();
    for (let count = 0; count < 8; count++) await site.requireEventually("a write", () => clients.put(m0));
    m0.kill();
    m1.kill();
    await story(site, clients, m0, m1, m2);
  });
}

/** Starts these members, and resolves to whether they accept a write. */
function serve(
  site: ClusterSite,
  clients: WorkloadClients,
  ...machines: [SimMachine, ...SimMachine[]]
): Promise<boolean> {
  for (const machine of machines) machine.start();
  return site.pollUntil(() => clients.put(machines[0]), 15_000);
}

/** Gives the member a copy whose log was read before its mark. */
function copyUnderWrites(site: ClusterSite, machine: SimMachine): void {
  truncateLastLogFile(site, machine);
  restoreMemberFilesFromCopy(site, machine, machine.drive.volume.copy().root);
}

longTest("P21: a member without its state file leads when all voters answer, and not before", () =>
  withOneBehind(async (site, clients, m0, m1, m2) => {
    destroyStateFile(site, m0);
    truncateLastLogFile(site, m1);
    expect(await serve(site, clients, m0, m2)).toBe(false);
    expect(await serve(site, clients, m1)).toBe(true);
    await requireAllWritesServed(site, clients);
  }),
);

longTest("P21: all members lose their state files", () =>
  withOneBehind(async (site, clients, ...all) => {
    for (const machine of all) destroyStateFile(site, machine);
    expect(await serve(site, clients, ...all)).toBe(true);
    await requireAllWritesServed(site, clients);
  }),
);

longTest("P21: no member leads if no log has every write", () =>
  withOneBehind(async (site, clients, m0, m1, m2) => {
    destroyStateFile(site, m0);
    truncateLastLogFile(site, m0);
    truncateLastLogFile(site, m1);
    expect(await serve(site, clients, m0, m1, m2)).toBe(false);
  }),
);

longTest("P20: a copy elects no leader with a member that is behind", () =>
  withOneBehind(async (site, clients, m0, m1, m2) => {
    copyUnderWrites(site, m1);
    expect(await serve(site, clients, m1, m2)).toBe(false);
    expect(await serve(site, clients, m0)).toBe(true);
    await requireAllWritesServed(site, clients);
  }),
);

test("P20: a copy and a member with all writes need no third one", () =>
  withOneBehind(async (site, clients, m0, m1) => {
    copyUnderWrites(site, m1);
    expect(await serve(site, clients, m1, m0)).toBe(true);
    expect(await clients.verifyAllWrites(m1)).toBe(true);
  }));

longTest("P20: three copies elect, also if they start long after each other", () =>
  withOneBehind(async (site, clients, m0, m1, m2) => {
    for (const machine of site.machines) copyUnderWrites(site, machine);
    expect(await serve(site, clients, m0, m2)).toBe(false);
    for (const machine of [m1, m0, m2]) expect(await serve(site, clients, machine)).toBe(true);
  }),
);

longTest.each(["fit together", "are of different moments"])(
  "P20: a copy whose files %s soon completes a majority, and later writes stay",
  (files) =>
    withOneBehind(async (site, clients, m0, m1) => {
      const copy = m1.drive.volume.copy().root;
      expect(await serve(site, clients, m0, m1)).toBe(true);
      const timeStart = async (): Promise<number> => {
        await site.sleep(3000);
        const startMs = site.clock.nowMs();
        expect(await serve(site, clients, m0, m1)).toBe(true);
        return site.clock.nowMs() - startMs;
      };
      m1.kill();
      const ordinaryMs = await timeStart();
      m1.kill();
      if (files === "fit together") restoreMemberFilesFromCopy(site, m1, copy);
      else copyUnderWrites(site, m1);
      expect(await timeStart()).toBeLessThan(ordinaryMs + 1000);
      expect(await clients.verifyAllWrites(m1)).toBe(true);
    }),
);

longTest("P20: when all members start together, a copy waits for the only one with all writes", () =>
  withOneBehind(async (site, clients, m0, m1, m2) => {
    expect(await serve(site, clients, m0, m1, m2)).toBe(true);
    const copy = m1.drive.volume.copy().root;
    await requireAllWritesServed(site, clients);
    m2.kill();
    await site.requireEventually("a write", () => clients.put(m0));
    m0.kill();
    restoreMemberFilesFromCopy(site, m1, copy);
    m1.start();
    m2.start();
    await site.sleep(800);
    m0.start();
    await requireAllWritesServed(site, clients);
  }),
);

/** Delays each read of a log file, from the member's next start on. */
function slowDownLogReads(site: ClusterSite, { drive }: SimMachine, delayMs: number): void {
  const createFileSystem = drive.createFileSystem.bind(drive);
  drive.createFileSystem = (...parameters) => {
    const fs = createFileSystem(...parameters);
    const readFile = fs.readFile.bind(fs);
    fs.readFile = async (path) => {
      if (path.includes("/log-")) await site.sleep(delayMs);
      return readFile(path);
    };
    return fs;
  };
}

longTest("P20: copies wait for the most complete one, although it is slow to read", () =>
  withOneBehind(async (site, clients, m0, m1, m2) => {
    restoreMemberFilesFromCopy(site, m2, m2.drive.volume.copy().root);
    const olderCopy = m1.drive.volume.copy().root;
    expect(await serve(site, clients, m0, m1)).toBe(true);
    restoreMemberFilesFromCopy(site, m0, m0.drive.volume.copy().root);
    restoreMemberFilesFromCopy(site, m1, olderCopy);
    slowDownLogReads(site, m0, 6000);
    for (const machine of site.machines) machine.start();
    expect(await site.pollUntil(() => clients.put(m1), 240_000)).toBe(true);
    expect(await clients.verifyAllWrites(m1)).toBe(true);
  }),
);
