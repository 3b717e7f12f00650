/** Salvage and a forced start get as far as the intact files lead, whatever the two state files name. */
import { expect } from "bun:test";
import { cp, rm } from "node:fs/promises";
import { raftKvErrorOrRethrow, RaftKvError } from "../../../../src/base/errors.ts";
import { logFileName, serverPaths, STATE_COPY_FILE } from "../../../../src/engine/storage/server-files.ts";
import { longTest } from "../../../long-test.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { force, salvage, writeOutdated } from "./outdated-files.ts";

const SNAPSHOTS = [3, 15];
const LOGS = [1, 4, 7, 10, 13, 16, 19];
const snapshotName = (index: number) => `snapshot-${index}.jsonl`;
const NAMES = [...SNAPSHOTS.map(snapshotName), ...[4, 7, 16, 19].map(logFileName)];
const ONE_OR_TWO = NAMES.flatMap((a, at) => NAMES.slice(at).map((b) => (a === b ? [a] : [a, b])));

function readableKeys(harmed: string[]): number {
  const base = SNAPSHOTS.findLast((index) => !harmed.includes(snapshotName(index))) ?? 0;
  return (LOGS.find((first) => first > base && harmed.includes(logFileName(first))) ?? 21) - 1;
}

async function overwrite(path: string, offsetIn: (bytes: Buffer) => number) {
  const bytes = Buffer.from(await Bun.file(path).bytes());
  bytes.write("#", offsetIn(bytes));
  await Bun.write(path, bytes);
}

const HARMS = {
  removed: (path: string) => rm(path),
  "damaged in the header": (path: string) => overwrite(path, () => 12),
  "damaged in the first value": (path: string) => overwrite(path, (bytes) => bytes.indexOf("vvv")),
};

for (const outdated of ["none", "state", "both"])
  for (const [how, harm] of Object.entries(HARMS))
    longTest(`outdated: ${outdated}; one or two files ${how}`, async () => {
      await using temporary = await temporaryDirectory();
      const original = `${temporary.path}/original`;
      const state = await writeOutdated(original, true, true, 15);
      const copy = `${original}/server_1/${STATE_COPY_FILE}`;
      if (outdated === "none") await cp(copy, state);
      if (outdated === "both") await cp(state, copy);
      for (const harmed of ONE_OR_TWO) {
        const stateDir = `${temporary.path}/${harmed.join("+")}`;
        const { stateFile, directory } = serverPaths(stateDir, 1);
        await cp(original, stateDir, { recursive: true });
        for (const name of harmed) await harm(`${directory}/${name}`);
        const keys = readableKeys(harmed);
        expect(await salvage(stateFile), stateDir).toMatchObject({ keys, ok: keys === 20 });
        const forced = await force(stateDir).catch(raftKvErrorOrRethrow);
        // A forced start may leave a loss to salvage.
        if (keys < 20 && forced instanceof RaftKvError) continue;
        expect(forced, stateDir).toMatchObject({
          keyCount: keys,
          lostLogTailMessage: keys === 20 ? null : expect.anything(),
        });
      }
    });
