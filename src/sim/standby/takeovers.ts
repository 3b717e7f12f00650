/** The end of a standby run: takeovers that fail, and then one that must succeed. */
import { reload } from "../../standby/loading.ts";
import { StandbyClient } from "../../standby/standby-client.ts";
import { connectSource } from "../../standby/source.ts";
import { abortTakeover, planWithLostSource } from "../../standby/takeover/exits.ts";
import { fenceOf, setFence } from "../../standby/calling/fence.ts";
import { Takeover } from "../../standby/takeover/takeover.ts";
import { check } from "../checks/violation.ts";
import type { TakeoverFault } from "../faults/fault-kinds.ts";
import { trueTimeMs } from "../world/rpc/system.ts";
import type { FollowCommand, FollowProcess } from "./follow-process.ts";
import type { SitePair } from "./site-pair.ts";

/** The probability of the faults after which a run goes on as before. Few seeds have a takeover. */
const OFTEN = 0.75;
const NOTICE_MS = 10_000;

const abort: FollowCommand = (parts) => abortTakeover(parts, new StandbyClient(parts));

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
    const { workload, witness } = this.#pair;
    await workload.write();
    workload.changesUsers = false;
    await this.#mistakeForLost();
    if (this.#happens("takeoverAborted", OFTEN)) await this.#abort();
    if (this.#happens("stoppedTooEarly", OFTEN)) await this.#stopTooEarly();
    if (this.#happens("changedBehindFence", OFTEN)) await this.#changeBehindFence();
    if (this.#happens("fenceLifted", OFTEN)) await this.#liftFence();
    await (this.#happens("sourceLost", 0.3) ? this.#loseSource() : this.#complete());
    await workload.checkMoved();
    this.#running?.kill();
    if (!witness.acceptsLoss && this.#happens("sourceReturned", OFTEN)) await this.#returnSource();
  }

  /** Uses --source-is-lost while the source runs. No agent can object. */
  async #mistakeForLost(): Promise<void> {
    await this.#pair.endAgents();
    await this.#attempt("takeover", takeOverLost);
    this.#pair.keepAgent();
  }

  async #abort(): Promise<void> {
    const { source, workload, witness } = this.#pair;
    await this.#begin();
    if (source.environment.random.chance(0.6)) {
      await this.#insist("the source may be stopped", () => this.#mayStop);
      // An agent would notice the lifted fence, and hide what the abort has left undone.
      await this.#pair.endAgents();
    }
    await this.#repeat("abort", abort);
    // A takeover that had only made its plan goes on after an abort.
    this.#running?.kill();
    await source.sleep(500);
    await this.#repeat("abort", abort);
    check("Takeover is safe", witness.notes?.sealedMs === 0, () => "the standby is sealed after an abort");
    this.#pair.keepAgent();
    await source.require("the source takes writes after an abort", () => workload.putKept());
  }

  /** Stops the source before any fence, when the standby is behind. */
  async #stopTooEarly(): Promise<void> {
    const { source, workload } = this.#pair;
    await this.#pair.endAgents();
    await workload.putKept();
    for (const machine of source.machines) machine.kill();
    this.#keepRunning();
    await source.require("the takeover refuses", () => this.#running?.hasEnded === true);
    for (const machine of source.machines) machine.start();
    for (const machine of source.machines) await source.adopt(machine);
    await this.#pair.catchUp();
  }

  /** Makes changes without a revision: one just before the fence, and one behind it. */
  async #changeBehindFence(): Promise<void> {
    const { workload, witness } = this.#pair;
    await workload.addLease();
    await this.#insist("the source may be stopped", () => this.#mayStop);
    await workload.addUser();
    await this.#insist("the standby has the new user", () => witness.areEqual && this.#mayStop);
  }

  /** The takeover or an agent must notice it, also before any write. */
  async #liftFence(): Promise<void> {
    const { source, standby, workload, witness } = this.#pair;
    await this.#begin();
    await this.#repeat("disarm", async (parts) =>
      setFence(await connectSource(parts.source, parts.clock), fenceOf(standby.clusterId), false),
    );
    const liftedMs = trueTimeMs(source.environment.timeline);
    // A takeover that has just begun raises the fence again.
    const isNoticed = (): boolean =>
      witness.notes?.sealedMs === 0 || (witness.notes?.sealedMs ?? 0) > liftedMs;
    check("Takeover is safe", await source.until(isNoticed, NOTICE_MS), () => {
      return "the standby stays sealed without a fence";
    });
    await workload.write();
    await source.sleep(1000);
  }

  /** Starts the source after the takeover. No command may lift its fence, or bring its data back. */
  async #returnSource(): Promise<void> {
    const { source, workload } = this.#pair;
    for (const machine of source.machines) machine.start();
    for (const machine of source.machines) await source.adopt(machine);
    for (const [name, command] of Object.entries({ abort, reload }))
      check(
        "Takeover is safe",
        !(await this.#attempt(name, command)),
        () => `the ${name} succeeds after the takeover`,
      );
    check("Takeover is safe", !(await workload.putKept()), () => "both clusters take writes");
  }

  async #complete(): Promise<void> {
    const { source, standby, witness } = this.#pair;
    const { random } = source.environment;
    await this.#begin();
    await this.#insist("the source may be stopped", () => this.#mayStop);
    const hidden = this.#happens("stopOnlySeeming", OFTEN) ? random.pick(source.machines) : null;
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

  /** Runs a command once, and resolves to whether it has succeeded. */
  async #attempt(name: string, command: FollowCommand): Promise<boolean> {
    const attempt = this.#pair.start(name, command);
    await this.#pair.standby.require(`the ${name} ends`, () => attempt.hasEnded);
    return attempt.hasSucceeded;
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
