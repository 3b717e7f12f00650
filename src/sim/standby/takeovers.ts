/** The end of a standby run: takeovers that fail, and then one that must succeed. */
import { StandbyClient } from "../../standby/standby-client.ts";
import { connectSource } from "../../standby/source.ts";
import { abortTakeover, planWithLostSource } from "../../standby/takeover/exits.ts";
import { fenceOf, setFence } from "../../standby/takeover/fence.ts";
import { Takeover } from "../../standby/takeover/takeover.ts";
import type { TakeoverFault } from "../faults/fault-kinds.ts";
import type { FollowCommand, FollowProcess } from "./follow-process.ts";
import type { SitePair } from "./site-pair.ts";

const takeOverLost: FollowCommand = async (parts) => {
  const plan = await planWithLostSource(parts, new StandbyClient(parts));
  await plan.run(parts.log.info);
};

export class Takeovers {
  readonly #pair: SitePair;
  #running: FollowProcess | null = null;
  /** Whether the last takeover has told the operator to stop the source. */
  #mayStop = false;

  constructor(pair: SitePair) {
    this.#pair = pair;
  }

  /** Rejects with Violation. */
  async run(): Promise<void> {
    const { source, standby, workload } = this.#pair;
    await workload.write();
    workload.changesUsers = false;
    if (this.#happens("takeoverAborted")) {
      await this.#begin();
      await this.#repeat("abort", (parts) => abortTakeover(parts, new StandbyClient(parts)));
      // A takeover that had only made its plan goes on after an abort.
      this.#running?.kill();
      await source.sleep(500);
      await this.#repeat("abort", (parts) => abortTakeover(parts, new StandbyClient(parts)));
      await source.require("the source takes writes after an abort", () => workload.putKept());
    }
    if (this.#happens("fenceLifted")) {
      await this.#begin();
      await this.#repeat("disarm", async (parts) =>
        setFence(await connectSource(parts.source, parts.clock), fenceOf(standby.clusterId), false),
      );
      await workload.write();
      await source.sleep(1000);
    }
    await (this.#happens("sourceLost", 0.2) ? this.#loseSource() : this.#complete());
    await workload.checkMoved();
    this.#running?.kill();
  }

  async #complete(): Promise<void> {
    const { source, standby, witness } = this.#pair;
    const { random } = source.environment;
    await this.#begin();
    await this.#insist("the source may be stopped", () => this.#mayStop);
    const hidden = this.#happens("stopOnlySeeming") ? random.pick(source.machines) : null;
    if (hidden !== null) source.cutOff.add(hidden.host);
    for (const machine of random.shuffle(source.machines).filter((each) => each !== hidden)) {
      await (random.chance(0.5) ? machine.stop() : machine.kill());
      await source.sleep(random.skewed(1, 500));
    }
    if (this.#happens("takeoverKilled")) this.#running?.kill();
    if (random.chance(0.3)) {
      const machine = random.pick(standby.machines);
      machine.losePower();
      machine.start();
    }
    const endMs = source.clock.nowMs() + (hidden === null ? 0 : 6000);
    await this.#insist("the last member is stopped", () => source.clock.nowMs() >= endMs);
    hidden?.kill();
    source.cutOff.clear();
    await this.#insist("the standby opens", () => witness.isOpen);
  }

  async #loseSource(): Promise<void> {
    const { source, witness, workload } = this.#pair;
    this.#running?.kill();
    await this.#pair.catchUp();
    const kept = [...workload.kept];
    const mistaken = this.#pair.start("takeover", takeOverLost);
    await source.require("the mistaken takeover ends", () => mistaken.hasEnded);
    await workload.write();
    for (const machine of source.machines) machine.losePower();
    [witness.acceptsLoss, workload.kept] = [true, kept];
    await this.#repeat("takeover", takeOverLost);
  }

  /** Lets a takeover get to any point, while clients write. */
  async #begin(): Promise<void> {
    const { source, workload } = this.#pair;
    const { random, fail } = source.environment;
    this.#keepRunning();
    workload
      .write()
      .then(() => workload.write())
      .then(() => workload.write())
      .catch(fail);
    await source.sleep(random.int(0, 2000));
    if (this.#happens("takeoverKilled")) this.#running?.kill();
  }

  #insist(what: string, holds: () => boolean): Promise<void> {
    return this.#pair.standby.require(what, () => {
      this.#keepRunning();
      return holds();
    });
  }

  #keepRunning(): void {
    if (this.#running?.hasEnded === false) return;
    this.#mayStop = false;
    this.#running = this.#pair.start("takeover", async (parts) => {
      using takeover = new Takeover(parts, new StandbyClient(parts), []);
      const plan = await takeover.plan();
      await plan.run((line) => {
        parts.log.info(line);
        if (line.includes("Stop every member")) this.#mayStop = true;
        if (line.includes("must keep running")) this.#mayStop = false;
      });
    });
  }

  #repeat(name: string, command: FollowCommand): Promise<void> {
    let attempt = this.#pair.start(name, command);
    return this.#pair.standby.require(`the ${name} succeeds`, () => {
      if (attempt.hasEnded && !attempt.hasSucceeded) attempt = this.#pair.start(name, command);
      return attempt.hasSucceeded;
    });
  }

  #happens(kind: TakeoverFault, probability: number = 0.4): boolean {
    const { source } = this.#pair;
    const { random, settings, faults } = source.environment;
    if (!settings.lifecycle?.includes(kind) || !random.chance(probability)) return false;
    source.record(kind);
    faults.count(kind);
    return true;
  }
}
