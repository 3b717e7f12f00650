/** A damaged member starts beside two others, which may have been rolled back to before its last writes (rule P15). */
import { expect, test } from "bun:test";
import { destroyStateFile } from "../../../src/sim/lifecycle/mixed-damage.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { settingsFromSeed, type SimulationSettings } from "../../../src/sim/settings.ts";
import { etcdRequest } from "../../../src/sim/world/clients/etcd-messages.ts";
import { atSite } from "../recording/simulated-site.ts";

const ONLY_COPY = "the only copy";

async function put(site: ClusterSite, machine: SimMachine, value: string, times: number = 1): Promise<void> {
  const request = etcdRequest("KV/Put", [1, value.slice(0, 3)], [2, value]);
  for (let left = times; left > 0; left--)
    await site.requireEventually(value, async () =>
      site.isFromExpectedCluster(await site.callEtcdApi(machine, request)),
    );
}

/** Zeroes the files whose names start with `prefix`: a few bytes at `text`, or everything from there on. */
function zero({ drive: { volume } }: SimMachine, prefix: string, text: string, length: number = 5): void {
  for (const { file } of volume.dataFiles().filter(({ name }) => name.startsWith(prefix))) {
    const offset = Buffer.from(file.read()).indexOf(text);
    if (offset !== -1) file.overwrite(offset, new Uint8Array(Math.min(length, file.size - offset)));
  }
}

/** Each kind of damage, with the number of entries between two snapshots. */
const DAMAGES: readonly [string, number, (site: ClusterSite, machine: SimMachine) => void][] = [
  ["the state file", 1000, destroyStateFile],
  ["the snapshot", 10, (_, machine) => zero(machine, "snapshot-", "clusterId")],
  ["an entry in the log", 1000, (_, machine) => zero(machine, "log-", "middle")],
  ["the end of the log", 1000, (_, machine) => zero(machine, "log-", "the last", Infinity)],
];

/** Resolves to whether the damaged member has stopped or reports set-aside writes, and whether it still has the value. */
async function startDamaged(
  site: ClusterSite,
  damage: (typeof DAMAGES)[number][2],
  isRolledBack: boolean,
): Promise<object> {
  const [witness, second = witness] = site.machines;
  const others = site.machines.slice(1);
  await site.bootstrap(0);
  await put(site, witness, "before", 15);
  await site.sleep(1000);
  const copies = new Map(others.map((machine) => [machine, machine.drive.volume.copy()]));
  await put(site, witness, ONLY_COPY);
  await put(site, witness, "filler", 15);
  await put(site, witness, "middle");
  await put(site, witness, "the last");
  await site.sleep(2500);
  await witness.stop();
  for (const [machine, copy] of copies) {
    machine.kill();
    if (isRolledBack) machine.drive.replaceVolume(copy);
  }
  for (const machine of others) machine.start();
  await put(site, second, "after");
  damage(site, witness);
  witness.drive.volume.sync();
  witness.start();
  await site.sleep(15_000);
  const hasStopped = witness.lastExitError.includes("another history");
  return {
    isReported: hasStopped || (await site.statusOf(witness))?.vitals?.setAsideWrites !== undefined,
    isKept: witness.drive.volume.dataFiles().some(({ file }) => Buffer.from(file.read()).includes(ONLY_COPY)),
  };
}

function withSnapshotsEvery(everyEntries: number): SimulationSettings {
  const settings = settingsFromSeed(1);
  return { ...settings, snapshot: { ...settings.snapshot, everyEntries, keepEntries: 0 } };
}

test.each(DAMAGES)(
  "P15: after a rollback, a member with damage in %s keeps and reports its writes",
  (_, every, damage) =>
    atSite(
      1,
      async (site) =>
        expect(await startDamaged(site, damage, true)).toEqual({ isReported: true, isKept: true }),
      withSnapshotsEvery(every),
    ),
);

test.each(DAMAGES)(
  "P15: without a rollback, a member with damage in %s reports no writes",
  (_, every, damage) =>
    atSite(
      1,
      async (site) => {
        expect(await startDamaged(site, damage, false)).toMatchObject({ isReported: false });
        expect(await site.isEligibleToVote(site.machines[0])).toBe(true);
      },
      withSnapshotsEvery(every),
    ),
);
