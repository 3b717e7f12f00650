import { expect, test } from "bun:test";
import { WorkloadClients } from "../../../../src/sim/lifecycle/clients.ts";
import {
  restoreMemberFilesFromCopy,
  requireAllWritesServed,
} from "../../../../src/sim/lifecycle/file-copies.ts";
import type { SimMachine } from "../../../../src/sim/lifecycle/machine.ts";
import { truncateLastLogFile, destroyStateFile } from "../../../../src/sim/lifecycle/mixed-damage.ts";
import type { ClusterSite } from "../../../../src/sim/lifecycle/site.ts";
import { mountEmptyVolume } from "../../../../src/sim/lifecycle/disasters.ts";
import type { MemoryDirectory } from "../../../../src/sim/world/memory-disk.ts";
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

/** Delays each read of a log file or checkpoint, from the member's next start on. */
function slowDownReads(site: ClusterSite, { drive }: SimMachine, delayMs: number): void {
  const createFileSystem = drive.createFileSystem.bind(drive);
  const delay = async (path: string) => /\/(?:log|snapshot)-/.test(path) && site.sleep(delayMs);
  drive.createFileSystem = (...parameters) => {
    const fs = createFileSystem(...parameters);
    const [readFile, openRead] = [fs.readFile.bind(fs), fs.openRead.bind(fs)];
    fs.readFile = (path) => delay(path).then(() => readFile(path));
    fs.openRead = (path) => delay(path).then(() => openRead(path));
    return fs;
  };
}

interface CopyOptions {
  readonly members?: number;
  /** The numbers of the members that are stopped for their copy. */
  readonly stopped?: readonly number[];
  readonly seed?: number;
}

/**
 * Gives all members copies, of which only that of m0 has the last writes. `startMembers` then starts them, and m1 must
 * serve all writes.
 */
function withBestCopyAtM0(
  { members = 3, stopped = [], seed = 1 }: CopyOptions,
  startMembers: (site: ClusterSite, ...machines: [SimMachine, ...SimMachine[]]) => Promise<void> | void,
): Promise<void> {
  const story = async (site: ClusterSite): Promise<void> => {
    const [m0, ...others] = site.machines;
    const clients = new WorkloadClients(site, { done: 0, unknown: 0, failed: 0 });
    const copies = new Map<SimMachine, MemoryDirectory>();
    await site.bootstrap();
    for (const machine of [...others, m0]) {
      await requireAllWritesServed(site, clients);
      await site.sleep(500);
      if (stopped.includes(site.machines.indexOf(machine))) await machine.stop();
      copies.set(machine, machine.drive.volume.copy().root);
      machine.start();
    }
    for (const machine of site.machines) machine.kill();
    for (const [machine, copy] of copies) {
      mountEmptyVolume(machine);
      restoreMemberFilesFromCopy(site, machine, copy);
    }
    await startMembers(site, m0, ...others);
    const [m1 = m0] = others;
    expect(await site.pollUntil(() => clients.put(m1), 240_000)).toBe(true);
    expect(await clients.verifyAllWrites(m1)).toBe(true);
  };
  return atSite(seed, story, undefined, members);
}

longTest.each<[string, CopyOptions]>([
  ["all are copies of running members", {}],
  ["it is a copy of a stopped member", { stopped: [0] }],
  ["another is a copy of a stopped member", { stopped: [2] }],
  ["a poll meets it just as it pauses between two readings", { stopped: [2], seed: 3 }],
])("P20: copies wait for the most complete one while it is being read, if %s", (_, options) =>
  withBestCopyAtM0(options, (site, m0) => {
    slowDownReads(site, m0, 6000);
    for (const machine of site.machines) machine.start();
  }),
);

longTest("P20: a copy that is stopped while it waits for the voters waits again at its next start", () =>
  withBestCopyAtM0({}, async (site, m0, ...others) => {
    slowDownReads(site, m0, 6000);
    for (const machine of site.machines) machine.start();
    await site.sleep(2000);
    for (const machine of others) await machine.stop();
    for (const machine of others) machine.start();
  }),
);

longTest("P20: copies that give up on a lost voter still elect the most complete one that has answered", () =>
  withBestCopyAtM0({ members: 5 }, async (site, m0, ...others) => {
    for (const machine of others.slice(0, -1)) machine.start();
    await site.sleep(3000);
    m0.start();
  }),
);
