/** The steps of stories about a source and its standby, in virtual time. */
import { requireDefined } from "../../src/base/assert.ts";
import type { KvStateMachine } from "../../src/engine/kv/state-machine.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import type { FollowCommandFunction } from "../../src/sim/standby/follow-process.ts";
import { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import { StandbyAgent } from "../../src/standby/agent.ts";
import type { StandbySyncDependencies } from "../../src/standby/dependencies.ts";
import { StandbyClient } from "../../src/standby/standby-client.ts";
import { Takeover } from "../../src/standby/takeover/takeover.ts";

export async function following(source: ClusterSite, chanceOfOwnLogin?: number): Promise<SourceAndStandby> {
  const pair = new SourceAndStandby(source, { done: 0, unknown: 0, failed: 0 });
  await Promise.all([source.bootstrap(), pair.standby.bootstrap(chanceOfOwnLogin)]);
  await source.requireEventually("a key", () => pair.workload.putPermanentKey());
  await pair.waitForStandbyCatchUp();
  return pair;
}

export async function run(pair: SourceAndStandby, command: FollowCommandFunction): Promise<boolean> {
  const process = pair.startCommand("command", command);
  await pair.source.requireEventually("the command ends", () => process.hasEnded);
  return process.hasSucceeded;
}

export async function takeOver(
  parts: StandbySyncDependencies,
  tell: (line: string) => void = () => {},
): Promise<void> {
  using takeover = new Takeover(parts, new StandbyClient(parts), []);
  await (await takeover.plan()).run(tell);
}

/** Leaves the source fenced, and the standby with all of it. */
export async function interruptTakeover(pair: SourceAndStandby): Promise<void> {
  let said = "";
  const process = pair.startCommand("takeover", (parts) => takeOver(parts, (line) => (said += line)));
  await pair.source.requireEventually("the source may be stopped", () => said.includes("Stop every member"));
  await pair.source.sleep(500);
  process.kill();
}

/** Starts the only agent. Resolves to its warnings, which grow. */
export async function replaceAgent(
  pair: SourceAndStandby,
  change: (parts: StandbySyncDependencies) => StandbySyncDependencies = (parts) => parts,
): Promise<string[]> {
  await pair.stopOrKillAgents();
  const warnings: string[] = [];
  const warn = (text: string) => void warnings.push(text);
  pair.startCommand("agent", async (parts) => {
    const agent = new StandbyAgent(change({ ...parts, log: { ...parts.log, warn } }));
    await agent.initializeStandby();
    await agent.run();
  });
  return warnings;
}

export const onlyPlan: FollowCommandFunction = async (parts) => {
  using takeover = new Takeover(parts, new StandbyClient(parts), []);
  await takeover.plan();
};

/** Resolves to the error of a command; to "" if it succeeds. */
export async function refusalOf(pair: SourceAndStandby, command: FollowCommandFunction): Promise<string> {
  let refusal = "";
  await run(pair, (parts) => command(parts).catch((error) => void (refusal = error.message)));
  return refusal;
}

/** Copies the volumes of the source. Returns a function that starts the source from those copies. */
export function prepareRollback({ source, checker }: SourceAndStandby): () => Promise<void> {
  const copies = new Map(source.machines.map((machine) => [machine, machine.drive.volume.copy()]));
  const acknowledged = [...checker.acknowledgedWrites];
  return async () => {
    checker.acknowledgedWrites = acknowledged;
    for (const [machine, copy] of copies) {
      machine.kill();
      machine.drive.mount(copy);
    }
    for (const machine of source.machines) machine.start();
    for (const machine of source.machines) await source.learnClusterIdFrom(machine);
  };
}

/** Returns a new address that answers with the cluster id, the history and the members of the source, as a copy of it does. */
export function lookalikeOf({ network, machines }: ClusterSite): string {
  const address = "copy:2380";
  network.ports.set(address, requireDefined(network.ports.get(machines[0].address), "the source runs"));
  return address;
}

export function withSource(
  parts: StandbySyncDependencies,
  ...addresses: readonly string[]
): StandbySyncDependencies {
  return { ...parts, source: { ...parts.source, addresses } };
}

/** Returns the state of the standby's first member. */
export function standbyState({ checker, standby }: SourceAndStandby): KvStateMachine {
  return requireDefined(checker.stateMachines.get(standby.machines[0]), "the standby has started");
}
