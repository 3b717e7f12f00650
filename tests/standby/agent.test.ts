import { expect, test } from "bun:test";
import { mountEmptyVolume } from "../../src/sim/lifecycle/disasters.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import { nestedField, etcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import { StandbyAgent } from "../../src/standby/agent.ts";
import { planCatchUp } from "../../src/standby/catch-up-plan.ts";
import { reloadStandbyFromSource } from "../../src/standby/loading.ts";
import { connectSource } from "../../src/standby/source.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { longTest } from "../long-test.ts";
import { after, ask, change } from "./histories.ts";
import {
  following,
  interruptTakeover,
  lookalikeOf,
  prepareRollback,
  replaceAgent,
  run,
  standbyState,
  withSource,
} from "./simulated-pair.ts";

async function addUser(source: ClusterSite, name: string): Promise<void> {
  const add = etcdRequest("Auth/UserAdd", [1, name], nestedField(3, [1, 1]));
  await source.requireEventually("a user", async () =>
    source.isFromExpectedCluster(await source.callEtcdApi(source.machines[0], add)),
  );
}

function hasUser(pair: SourceAndStandby, name: string): boolean {
  return standbyState(pair).auth.users.has(name);
}

longTest("a standby gets the users of a rolled-back source before its revisions", () =>
  atSite(1, async (source) => {
    const pair = await following(source, 0);
    const rollBack = prepareRollback(pair);
    await addUser(source, "former");
    await pair.waitForStandbyCatchUp();
    await pair.stopOrKillAgents();
    await rollBack();
    // Both histories now have the same number of changes of users.
    await addUser(source, "present");
    await source.requireEventually("a key", () => pair.workload.putPermanentKey());
    const { revision } = standbyState(pair);
    await replaceAgent(pair, (parts) => ({
      ...parts,
      createScratchFile: () => source.sleep(2000).then(() => parts.createScratchFile()),
    }));
    await source.requireEventually("the next revision", () => standbyState(pair).revision > revision);
    expect([hasUser(pair, "former"), hasUser(pair, "present")]).toEqual([false, true]);
  }),
);

longTest("Y4: a standby without keys keeps its users when the source comes back empty", () =>
  atSite(1, async (source) => {
    const pair = new SourceAndStandby(source, { done: 0, unknown: 0, failed: 0 });
    await Promise.all([source.bootstrap(), pair.standby.bootstrap(0)]);
    await addUser(source, "kept");
    await pair.waitForStandbyCatchUp();
    await pair.stopOrKillAgents();
    const initialCluster = source.machines.map(({ address }) => address);
    for (const machine of source.machines) mountEmptyVolume(machine);
    for (const machine of source.machines) {
      machine.flags = {
        initialCluster,
        initialClusterState: "new",
        autoRejoin: false,
        forceNewCluster: false,
      };
      machine.start();
    }
    await source.learnClusterIdFrom(source.machines[0]);
    await replaceAgent(pair);
    await source.sleep(8000);
    expect(hasUser(pair, "kept")).toBeTrue();
    expect(pair.checker.storedNotes?.fault).toContain("the source has come back empty");
  }),
);

longTest("B2: a standby that is forced keeps the revisions of its source, and goes on following", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const [member] = pair.standby.machines;
    const { revision } = standbyState(pair);
    for (const machine of pair.standby.machines) machine.kill();
    member.flags.forceNewCluster = true;
    member.start();
    await pair.standby.requireEventually("it serves", () => member.isServing);
    expect(standbyState(pair).revision).toBe(revision);
    await replaceAgent(pair);
    await source.requireEventually("a key", () => pair.workload.putPermanentKey());
    await source.requireEventually("the key is copied", () => standbyState(pair).revision > revision);
  }),
);

longTest("Y4: an older copy that SOURCE names beside the members does not replace the standby", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const rollBack = prepareRollback(pair);
    await source.requireEventually("a key", () => pair.workload.putPermanentKey());
    await pair.stopOrKillAgents();
    const addresses = [lookalikeOf(source), source.machines[0].address];
    // The standby notes both addresses while they still lead to its own history.
    expect(await run(pair, (parts) => reloadStandbyFromSource(withSource(parts, ...addresses)))).toBeTrue();
    const { snapshotLoadCount } = pair.checker;
    await rollBack();
    // The address must lead to the new process.
    lookalikeOf(source);
    await replaceAgent(pair, (parts) => withSource(parts, ...addresses));
    await source.pollUntil(
      () =>
        pair.checker.snapshotLoadCount > snapshotLoadCount ||
        /keeps its data/.test(pair.checker.storedNotes?.fault ?? ""),
    );
    expect(pair.checker.snapshotLoadCount).toBe(snapshotLoadCount);
    expect(pair.checker.storedNotes?.fault).toContain("another history than before");
  }),
);

longTest("a standby that was held during a takeover reports the fence again", () =>
  after({ common: "a=1" }, async (pair) => {
    await interruptTakeover(pair);
    await ask(pair, ({ writer }) =>
      writer.saveNotesAndReleaseWriteAccess({}, { kind: "parted", reason: "another cluster" }),
    );
    await pair.waitForStandbyCatchUp();
    expect(pair.checker.storedNotes).toMatchObject({ hasParted: false, isTakingOver: true, sealedMs: 0 });
  }),
);

longTest("another history at a mistaken address does not hold the standby", () =>
  after({ common: "a=1", lost: "b=1" }, async (pair) => {
    const address = lookalikeOf(pair.source);
    const warnings = await replaceAgent(pair, (parts) => withSource(parts, address));
    await pair.source.requireEventually("the agent fails", () => warnings.length > 0);
    expect(pair.checker.storedNotes?.hasParted).toBeFalse();
    expect(pair.checker.storedNotes?.fault).toContain(`not at ${address}`);
  }),
);

longTest("Y4: a held standby stays held when a compaction has removed the evidence", () =>
  after({ common: "a=1", lost: "b=1" }, async (pair) => {
    pair.startAgent();
    await pair.source.requireEventually(
      "the standby is held",
      () => pair.checker.storedNotes?.hasParted === true,
    );
    await pair.stopOrKillAgents();
    await change(pair, "x=1 -x compact");
    expect(await ask(pair, planCatchUp)).toContain("keeps its data");
  }),
);

longTest(
  "Y4: a standby without keys keeps its users when an emptied source with the same id has got a key",
  () =>
    after({ common: "", chanceOfAuth: 0 }, async (pair) => {
      const rollBack = prepareRollback(pair);
      await addUser(pair.source, "kept");
      await pair.waitForStandbyCatchUp();
      await pair.stopOrKillAgents();
      await rollBack();
      await change(pair, "a=1");
      expect(await ask(pair, planCatchUp)).toContain("the source has come back empty");
    }),
);

test.each([
  ["at the address of a member holds", false, "held"],
  ["that SOURCE names beside the members does not hold", true, "following"],
])("another cluster %s the standby", (_, isBeside, phase) =>
  after({ common: "a=1" }, async (pair) => {
    const address = isBeside ? lookalikeOf(pair.source) : pair.source.machines[0].address;
    const outcome = await ask(pair, async ({ dependencies, writer }) => {
      await writer.saveNotes({ source: { clusterId: "other" } });
      using source = await connectSource(withSource(dependencies, address).source, dependencies.clock);
      return await planCatchUp({ dependencies, source, writer }).catch((error) => [
        error.message,
        writer.phase.name,
      ]);
    });
    expect(outcome).toEqual([expect.stringContaining("--reload"), phase]);
  }),
);

longTest("before its first claim, an agent waits for the source until its timeout", () =>
  atSite(1, async (source) => {
    const pair = new SourceAndStandby(source, { done: 0, unknown: 0, failed: 0 });
    await Promise.all([source.bootstrap(), pair.standby.bootstrap()]);
    for (const machine of source.machines) machine.kill();
    expect(await run(pair, (parts) => new StandbyAgent(parts).initializeStandby())).toBeFalse();
    const patient = run(pair, (parts) =>
      new StandbyAgent({ ...parts, retryTimeoutMs: 120_000 }).initializeStandby(),
    );
    await source.sleep(10_000);
    for (const machine of source.machines) machine.start();
    expect(await patient).toBeTrue();
  }),
);
