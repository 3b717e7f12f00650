/**
 * Gives each server a small disk, and fills one of them, then all of them, while clients write (P6). No acknowledged
 * write may be lost, no server may end, and reads must work. Writes must work again as soon as there is free space.
 */
import { join } from "node:path";
import { encodeWtf8 } from "../../../src/base/text.ts";
import { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { SmallDisk } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import type { Ledger } from "./ledger.ts";
import { TortureRun, type TortureTest } from "./torture-run.ts";

const SERVERS = [0, 1, 2] as const;
const LOAD = { clients: 8, usesFrontend: true, keys: 64, valueBytes: () => 200, pauseMs: 5 };
const DISK_MEGABYTES = 64;
const WRITES_ON_TWO = 50;
const TIMEOUT_MS = 2000;
const EXPECTED_ERROR = /disk .*is full/;

export const fillDisks: TortureTest = async (rounds, random, onRound) => {
  const deployment = await Deployment.create({ settings: PATIENT });
  const run = new TortureRun(deployment, SERVERS, random);
  const disks: SmallDisk[] = [];
  deployment.defer(() => disks.forEach((disk) => disk.unmount()));
  let atTheSameTime = false;
  let recoveryMs = 0;
  const fillOnce = async (): Promise<void> => {
    const pids = SERVERS.map((id) => deployment.pids(id));
    await fillOne(run, disks, random.pick(SERVERS));
    atTheSameTime = !atTheSameTime;
    recoveryMs = Math.max(recoveryMs, await fillAll(run, disks, atTheSameTime));
    const pidsNow = SERVERS.map((id) => deployment.pids(id));
    if (!Bun.deepEquals(pids, pidsNow)) run.ledger.errors.push("a server has ended");
  };
  try {
    for (const id of SERVERS) {
      disks.push(await SmallDisk.create(join(deployment.directory, `disk_${id}`), DISK_MEGABYTES));
    }
    await Promise.all(
      disks.map(({ directory }, id) =>
        deployment.start(id, { peers: SERVERS, dataDirectory: join(directory, "raft_state") }),
      ),
    );
    await deployment.startFrontend("--servers", deployment.server(0).address);
    const result = await run.repeat(rounds, LOAD, fillOnce, onRound);
    const recovery = `the next one at most ${Math.round(recoveryMs)} ms after there was space again`;
    return { ...result, summary: `${run.ledger.acknowledged} writes acknowledged, ${recovery}` };
  } finally {
    await run.close();
  }
};

/** Fills the disk of one server. The other two must accept writes. */
async function fillOne(
  { deployment, ledger, auditor }: TortureRun,
  disks: readonly SmallDisk[],
  victim: number,
): Promise<void> {
  disks[victim]?.fill();
  await waitFor(`the disk of server ${victim} is full`, () => isFull(deployment, victim));
  const enough = ledger.acknowledged + WRITES_ON_TWO;
  await waitFor("the other servers accept writes", () => ledger.acknowledged >= enough);
  await checkLocalReads(deployment, ledger);
  await checkFrontendRead(deployment, ledger);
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
  await checkLocalReads(deployment, ledger);
  await checkFrontendRead(deployment, ledger);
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

async function checkLocalReads(deployment: Deployment, ledger: Ledger): Promise<void> {
  const key = ledger.keyAt(1);
  if (key === null) return;
  for (const id of SERVERS) {
    ledger.checkRead(key, await deployment.getOn(id, key), 0, `server ${id} during a full disk`);
  }
}

/** Checks that the frontend reads from the leader. */
async function checkFrontendRead(deployment: Deployment, ledger: Ledger): Promise<void> {
  const key = ledger.keyAt(1);
  if (key === null) return;
  const atLeast = ledger.committed(key);
  const reply = await deployment.frontend.call("Get", { key: encodeWtf8(key) }, TIMEOUT_MS);
  if (reply.error === "") {
    const value = reply.found ? reply.value.toString() : null;
    ledger.checkRead(key, value, atLeast, "the frontend during a full disk");
  } else {
    ledger.errors.push(`the frontend cannot read during a full disk: ${reply.error}`);
  }
}
