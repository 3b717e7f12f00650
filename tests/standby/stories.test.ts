/** Orders of faults that a random run hardly finds, in virtual time. */
import { expect } from "bun:test";
import { RaftKvError } from "../../src/base/errors.ts";
import { leaseGrantRequest, nestedField, etcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import type { HostProcess } from "../../src/sim/world/os/host-process.ts";
import { connectSource } from "../../src/standby/source.ts";
import { StandbyClient } from "../../src/standby/standby-client.ts";
import { abortTakeover } from "../../src/standby/takeover/exits.ts";
import { fenceAlarmMemberId, setFence } from "../../src/standby/rpc/fence.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { longTest } from "../long-test.ts";
import {
  following,
  interruptTakeover,
  onlyPlan,
  refusalOf,
  replaceAgent,
  run,
  takeOver,
} from "./simulated-pair.ts";

longTest.each([1, 2, 3, 4])(
  "Y5: an agent that has seen a lifted fence gets ahead of a takeover when the standby returns (seed %d)",
  (seed) =>
    atSite(seed, async (source) => {
      const pair = await following(source);
      const { standby, workload } = pair;
      await interruptTakeover(pair);
      const warnings = await replaceAgent(pair);
      await source.sleep(1000);
      for (const machine of standby.machines) machine.kill();
      await run(pair, async (parts) =>
        setFence(
          await connectSource(parts.source, parts.clock),
          fenceAlarmMemberId(standby.expectedClusterId),
          false,
        ),
      );
      await source.requireEventually("a write", () => workload.putPermanentKey());
      await source.sleep(1000);
      for (const machine of source.machines) machine.kill();
      // The standby returns just when the agent has given up an attempt.
      await source.sleep(40_000);
      const failures = warnings.length;
      await source.requireEventually("another failure", () => warnings.length > failures);
      for (const machine of standby.machines) machine.start();
      expect(await run(pair, takeOver)).toBeFalse();
      expect(warnings.join()).toContain("the fence is lifted");
    }),
);

longTest(
  "Y5: a takeover does not open a standby whose agent has seen other users, and could not copy them",
  () =>
    atSite(1, async (source) => {
      const pair = await following(source);
      await pair.stopOrKillAgents();
      await interruptTakeover(pair);
      await source.callEtcdApi(
        source.machines[0],
        etcdRequest("Auth/UserAdd", [1, "late"], nestedField(3, [1, 1])),
      );
      const warnings = await replaceAgent(pair, (parts) => ({
        ...parts,
        createScratchFile: () => Promise.reject(new RaftKvError("io", "the disk is full")),
      }));
      await source.requireEventually("the agent fails", () => warnings.length > 0);
      for (const machine of source.machines) machine.kill();
      await source.sleep(5000);
      expect(await run(pair, takeOver)).toBeFalse();
    }),
);

longTest("Y5: a takeover does not open a standby after a declined plan has seen other users", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await pair.stopOrKillAgents();
    await interruptTakeover(pair);
    await source.callEtcdApi(
      source.machines[0],
      etcdRequest("Auth/UserAdd", [1, "late"], nestedField(3, [1, 1])),
    );
    expect(await run(pair, onlyPlan)).toBeTrue();
    for (const machine of source.machines) machine.kill();
    await source.sleep(5000);
    const refusal = await refusalOf(pair, takeOver);
    expect(refusal).toContain("may lack the last changes, so start the source again");
  }),
);

longTest(
  "a takeover that stalls before the fence says that an agent may have replaced it, and can be repeated",
  () =>
    atSite(1, async (source) => {
      const pair = await following(source);
      // The command copies the users only if the agent has not copied their latest change.
      await source.callEtcdApi(source.machines[0], etcdRequest("Auth/RoleAdd", [1, "late"]));
      const refusal = await refusalOf(pair, (parts) => {
        const process = parts.clock as HostProcess;
        let hasStalled = false;
        // The command first needs a scratch file after it has claimed the standby, to copy the users.
        const createScratchFile: typeof parts.createScratchFile = (...args) => {
          if (!hasStalled) {
            hasStalled = true;
            process.pause();
            void source.sleep(4500).then(() => process.resume());
          }
          return parts.createScratchFile(...args);
        };
        return takeOver({ ...parts, createScratchFile });
      });
      expect(refusal).toContain("or it has stalled and an agent has resumed");
      await source.requireEventually("a write", () => pair.workload.putPermanentKey());
      await interruptTakeover(pair);
    }),
);

longTest("an abort does not promise writes of a source that has no space", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    await interruptTakeover(pair);
    await source.callEtcdApi(source.machines[0], etcdRequest("Maintenance/Alarm", [1, 1], [2, 7], [3, 1]));
    let outcome = "";
    await run(pair, async (parts) => void (outcome = await abortTakeover(parts, new StandbyClient(parts))));
    expect(outcome).toBe("The fence is lifted, but the source has the alarm NOSPACE, and refuses new data.");
  }),
);

longTest("an agent says once that it has too many leases to ask for every TTL", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const lines: string[] = [];
    const add = (text: string) => void lines.push(text);
    await replaceAgent(pair, (parts) => ({
      ...parts,
      log: { debug: () => {}, info: add, warn: add, error: add },
    }));
    const ids = Array.from({ length: 101 }, (_, at) => BigInt(at + 1));
    await Promise.all(ids.map((id) => source.callEtcdApi(source.machines[0], leaseGrantRequest(id, 600))));
    await source.sleep(10_000);
    expect(lines.filter((text) => text.includes("more than 100 leases"))).toHaveLength(1);
  }),
);
