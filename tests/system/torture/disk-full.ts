/**
 * Gives each server a small disk, and fills one of them, then all of them, while clients write (P6). No acknowledged
 * write may be lost, no server may end, and reads must work. Writes must work again as soon as there is free space.
 */
import { join } from "node:path";
import type { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { SmallDisk } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import type { Ledger } from "../load/ledger.ts";
import { type TortureRun, tortureTest } from "./torture-run.ts";

const SERVERS = [0, 1, 2] as const;
const WRITERS = { clients: 8, usesFrontend: true, keys: 64, pauseMs: 5 } as const;
/** Some values are large enough for direct writes. */
const LARGE_VALUE_BYTES = 100_000;
const LARGE_VALUES = 0.02;
const DISK_MEGABYTES = 64;
const WRITES_ON_TWO = 50;
const TIMEOUT_MS = 2000;
const EXPECTED_ERROR = /disk .*is full/;

export const fillDisks = tortureTest({ servers: SERVERS, settings: PATIENT }, async (run) => {
  const { deployment, random, ledger } = run;
  const disks = await Promise.all(
    SERVERS.map((id) => SmallDisk.of(deployment, `disk_${id}`, DISK_MEGABYTES, id === 0 ? "tmpfs" : "ext4")),
  );
  await Promise.all(
    disks.map(({ directory }, id) =>
      deployment.start(id, { peers: SERVERS, dataDirectory: join(directory, "raft_state") }),
    ),
  );
  await deployment.startFrontend("--servers", deployment.address(0));
  const pids = (): unknown => SERVERS.map((id) => deployment.pids(id));
  let atTheSameTime = false;
  let recoveryMs = 0;
  return {
    writers: { ...WRITERS, valueBytes: () => (random.chance(LARGE_VALUES) ? LARGE_VALUE_BYTES : 200) },
    async round() {
      const pidsBefore = pids();
      await fillOne(run, disks, random.pick(SERVERS));
      atTheSameTime = !atTheSameTime;
      recoveryMs = Math.max(recoveryMs, await fillAll(run, disks, atTheSameTime));
      if (!Bun.deepEquals(pidsBefore, pids())) ledger.errors.push("a server has ended");
    },
    summary: () => `a write at most ${Math.round(recoveryMs)} ms after there was space again`,
  };
});

/** Fills the disk of one server. The other two must accept writes. */
async function fillOne(
  { deployment, ledger, auditor }: TortureRun,
  disks: readonly SmallDisk[],
  victim: number,
): Promise<void> {
  disks[victim]?.fill();
  await waitFor(`the disk of server ${victim} is full`, () => isFull(deployment, victim));
  await ledger.untilAcknowledged(WRITES_ON_TWO);
  await checkReads(deployment, ledger);
  await disks[victim]?.free();
  await waitFor(`server ${victim} has space`, async () => !(await isFull(deployment, victim)));
  await auditor.check(SERVERS);
}

/**
 * Fills all disks: at the same time, as when the servers share one, or the leader's last. Puts must be refused. Returns
 * the time from freeing the disks to the next acknowledged write, in milliseconds.
 */
async function fillAll(
  { deployment, ledger, auditor }: TortureRun,
  disks: readonly SmallDisk[],
  atTheSameTime: boolean,
): Promise<number> {
  if (!atTheSameTime) {
    const { id: leader } = await deployment.leader(SERVERS.length);
    const followers = SERVERS.filter((id) => id !== leader);
    for (const id of followers) disks[id]?.fill();
    for (const id of followers)
      await waitFor(`the disk of server ${id} is full`, () => isFull(deployment, id));
  }
  for (const disk of disks) disk.fill();
  await waitFor("a majority of disks is full", async () => {
    const full = await Promise.all(SERVERS.map((id) => isFull(deployment, id)));
    return full.filter(Boolean).length > SERVERS.length / 2;
  });
  // The servers free some space by dropping their logs. The key is new, because updates may use the reserve.
  await waitFor("a put is refused for the disk", () => {
    for (const disk of disks) disk.fill();
    return deployment.put(crypto.randomUUID(), "value", TIMEOUT_MS).then(
      () => false,
      (error: unknown) => EXPECTED_ERROR.test(String(error)),
    );
  });
  await checkReads(deployment, ledger);
  await Promise.all(disks.map((disk) => disk.free()));
  const fromMs = performance.now();
  await auditor.write();
  const tookMs = performance.now() - fromMs;
  await auditor.check(SERVERS);
  return tookMs;
}

async function isFull(deployment: Deployment, id: number): Promise<boolean> {
  const { diskFull, diskShort = false } = await deployment.status(id);
  return diskFull || diskShort;
}

/** Each server must serve a local read, and the frontend one from the leader. */
async function checkReads(deployment: Deployment, ledger: Ledger): Promise<void> {
  const key = ledger.keyAt(1);
  if (key === null) return;
  for (const id of SERVERS) {
    ledger.checkRead(key, await deployment.getOn(id, key), 0, `server ${id} during a full disk`);
  }
  const atLeast = ledger.committed(key);
  ledger.checkRead(key, await deployment.get(key, TIMEOUT_MS), atLeast, "the frontend during a full disk");
}
