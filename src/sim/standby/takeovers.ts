/** Tests the takeover by a standby cluster from its source: first attempts that faults disrupt, then one that must succeed. */
import { isoTimeText } from "../../backup/archive/coverage-text.ts";
import { CORRUPT } from "../../engine/kv/cluster-info.ts";
import { reload } from "../../standby/loading.ts";
import { StandbyClient } from "../../standby/standby-client.ts";
import { connectSource } from "../../standby/source.ts";
import { abortTakeover, planWithLostSource } from "../../standby/takeover/exits.ts";
import { fenceIdOf, setFence } from "../../standby/rpc/fence.ts";
import { Takeover } from "../../standby/takeover/takeover.ts";
import { check } from "../checks/violation.ts";
import type { TakeoverFault } from "../faults/fault-kinds.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import { request } from "../world/clients/etcd-messages.ts";
import { trueTimeMs } from "../world/rpc/system.ts";
import { FOLLOW_HOST, type FollowCommand, type FollowProcess } from "./follow-process.ts";
import type { SitePair } from "./site-pair.ts";

/** The probability of each recoverable takeover fault. It is high because few seeds reach a takeover. */
const RECOVERABLE_FAULT_CHANCE = 0.75;
const DETECTION_TIMEOUT_MS = 10_000;
/** How long a supervisor may wait before a restart. */
const RESTART_DELAYS_MS = [1000, 1000, 5000, 25_000] as const;
const UNREACHABLE_MS = 4000;

const abort: FollowCommand = (parts) => abortTakeover(parts, new StandbyClient(parts));

const onlyPlan: FollowCommand = (parts) => new Takeover(parts, new StandbyClient(parts), []).plan();

export class Takeovers {
  readonly #pair: SitePair;
  #takeoverProcess: FollowProcess | null = null;
  /** Whether the last takeover has told the operator to stop the source. */
  #mayStopSource = false;
  /**
   * Whether the operator confirms that the source has stopped for good. Otherwise the takeover waits to see whether the
   * source restarts.
   */
  #confirmsStop = true;
  /** The text of the last plan that --source-is-lost printed. It states which writes are kept. */
  #lostSourcePlan = "";

  readonly #takeOverLost: FollowCommand = async (parts) => {
    const plan = await planWithLostSource(parts, new StandbyClient(parts));
    this.#lostSourcePlan = plan.lines.join(" ") || this.#lostSourcePlan;
    await plan.run(parts.log.info);
  };

  constructor(pair: SitePair) {
    this.#pair = pair;
  }

  /** Runs the failing takeovers, then the final one, and checks its result. Rejects with Violation. */
  async run(): Promise<void> {
    const { workload, checker } = this.#pair;
    await workload.write();
    await workload.grantLongLease();
    workload.changesUsers = false;
    await this.#claimRunningSourceLost();
    if (this.#drawFault("takeoverAborted", RECOVERABLE_FAULT_CHANCE)) await this.#abort();
    if (this.#drawFault("stoppedTooEarly", RECOVERABLE_FAULT_CHANCE)) await this.#stopTooEarly();
    if (this.#drawFault("changedBehindFence", RECOVERABLE_FAULT_CHANCE)) await this.#changeBehindFence();
    if (this.#drawFault("fenceLifted", RECOVERABLE_FAULT_CHANCE)) await this.#liftFence();
    if (this.#drawFault("fenceOutOfSight", 0.2)) await this.#liftFenceUnobserved();
    await (this.#drawFault("sourceLost", 0.3) ? this.#loseSource() : this.#complete());
    await workload.checkAfterTakeover();
    await workload.checkLeases();
    this.#takeoverProcess?.kill();
    if (!checker.acceptsLoss && this.#drawFault("sourceReturned", RECOVERABLE_FAULT_CHANCE))
      await this.#returnSource();
  }

  /** Tries --source-is-lost while the source runs. Agents are stopped first, so the command itself must notice. */
  async #claimRunningSourceLost(): Promise<void> {
    await this.#pair.endAgents();
    await this.#attempt("takeover", this.#takeOverLost);
    this.#pair.ensureAgentRunning();
  }

  async #abort(): Promise<void> {
    const { source, workload, checker } = this.#pair;
    await this.#begin();
    if (source.environment.random.chance(0.6)) {
      await this.#runTakeoverUntil("the source may be stopped", () => this.#mayStopSource);
      // Stop the agents first. They would notice that the source accepts writes again and update the standby
      // themselves, which would hide an incomplete abort.
      await this.#pair.endAgents();
    }
    await this.#retryUntilSuccess("abort", abort);
    // Kill the takeover and abort again, because a takeover that was still planning is not stopped by an abort.
    this.#takeoverProcess?.kill();
    await source.sleep(500);
    await this.#retryUntilSuccess("abort", abort);
    check("Takeover is safe", checker.notes?.sealedMs === 0, () => "the standby is sealed after an abort");
    this.#pair.ensureAgentRunning();
    await source.requireEventually("the source takes writes after an abort", () =>
      workload.putPermanentKey(),
    );
  }

  /** Stops the source before it is fenced, while the standby still lacks a write. The takeover must refuse to proceed. */
  async #stopTooEarly(): Promise<void> {
    const { source, workload } = this.#pair;
    await this.#pair.endAgents();
    await workload.putPermanentKey();
    for (const machine of source.machines) machine.kill();
    this.#ensureTakeoverRunning();
    await source.requireEventually("the takeover refuses", () => this.#takeoverProcess?.hasEnded === true);
    await this.#startSource();
    await this.#pair.catchUp();
  }

  /** Makes changes that create no revision: a lease just before the source is fenced, and a user afterwards. */
  async #changeBehindFence(): Promise<void> {
    const { workload, checker } = this.#pair;
    await workload.addLease();
    await this.#runTakeoverUntil("the source may be stopped", () => this.#mayStopSource);
    await workload.addUser();
    await this.#runTakeoverUntil(
      "the standby has the new user",
      () => checker.areEqual && this.#mayStopSource,
    );
  }

  /**
   * Clears the alarm with which a takeover blocks writes at the source. The takeover or an agent must notice that even
   * before any write.
   */
  async #liftFence(): Promise<void> {
    const { source, standby, workload, checker } = this.#pair;
    await this.#begin();
    await this.#retryUntilSuccess("disarm", async (parts) =>
      setFence(await connectSource(parts.source, parts.clock), fenceIdOf(standby.clusterId), false),
    );
    const liftedMs = trueTimeMs(source.environment.timeline);
    // `sealedMs` is when the standby last matched the fenced source. It must be cleared, or be renewed by a takeover
    // that has fenced the source again.
    const isNoticed = (): boolean =>
      checker.notes?.sealedMs === 0 || (checker.notes?.sealedMs ?? 0) > liftedMs;
    check("Takeover is safe", await source.until(isNoticed, DETECTION_TIMEOUT_MS), () => {
      return "the standby stays sealed without a fence";
    });
    await workload.write();
    await source.sleep(1000);
  }

  /**
   * Lifts the fence, writes to the source and stops it, all while `raftkv follow` cannot reach it. The standby lacks
   * that write, so it must not start accepting writes.
   */
  async #liftFenceUnobserved(): Promise<void> {
    const { source, standby, workload } = this.#pair;
    await this.#runTakeoverUntil("the source may be stopped", () => this.#mayStopSource);
    source.network.unreachable.set(
      FOLLOW_HOST,
      source.machines.map(({ host }) => host),
    );
    const disarm = request("Maintenance/Alarm", [1, 2], [2, fenceIdOf(standby.clusterId)], [3, CORRUPT]);
    await source.requireEventually("the source takes a write", async () => {
      await source.call(source.machines[0], disarm);
      return workload.putPermanentKey();
    });
    await source.sleep(UNREACHABLE_MS);
    for (const machine of source.machines) machine.kill();
    source.network.unreachable.clear();
    await source.requireEventually("the takeover ends", () => this.#takeoverProcess?.hasEnded === true);
    await this.#startSource();
    await this.#pair.catchUp();
  }

  /** Restarts all source members as a supervisor would. The takeover must not mistake that for their final stop. */
  async #restartSource(): Promise<void> {
    const { source, workload, checker } = this.#pair;
    this.#confirmsStop = false;
    for (const machine of source.machines) machine.kill();
    await source.sleep(source.environment.random.pick(RESTART_DELAYS_MS));
    await this.#startSource();
    await workload.renew();
    check("Takeover is safe", !checker.isOpen, () => "a restart of the source counts as its stop");
    await this.#runTakeoverUntil("the source may be stopped", () => this.#mayStopSource);
  }

  async #startSource(): Promise<void> {
    const { source } = this.#pair;
    for (const machine of source.machines) machine.start();
    for (const machine of source.machines) await source.adoptClusterOf(machine);
  }

  /**
   * Restarts the old source after the takeover. An abort, a reload and a second takeover must all fail, and the source
   * must still refuse writes.
   */
  async #returnSource(): Promise<void> {
    const { workload } = this.#pair;
    await this.#startSource();
    for (const [name, command] of Object.entries({ abort, reload, takeover: onlyPlan }))
      check(
        "Takeover is safe",
        !(await this.#attempt(name, command)),
        () => `the ${name} succeeds after the takeover`,
      );
    check("Takeover is safe", !(await workload.putPermanentKey()), () => "both clusters take writes");
  }

  async #complete(): Promise<void> {
    const { source, standby, checker } = this.#pair;
    const { random } = source.environment;
    await this.#begin();
    await this.#runTakeoverUntil("the source may be stopped", () => this.#mayStopSource);
    if (this.#drawFault("sourceRestarted")) await this.#restartSource();
    // The operator may wrongly confirm that the source has stopped, while one of its members is only partitioned away.
    this.#confirmsStop = random.chance(0.9);
    const hidden = this.#drawFault("stopOnlySeeming", RECOVERABLE_FAULT_CHANCE)
      ? random.pick(source.machines)
      : null;
    if (hidden !== null) source.cutOff.add(hidden.host);
    for (const machine of random.shuffle(source.machines).filter((each) => each !== hidden)) {
      await (random.chance(0.5) ? machine.stop() : machine.kill());
      await source.sleep(random.skewed(1, 500));
    }
    if (this.#drawFault("takeoverKilled")) this.#takeoverProcess?.kill();
    if (random.chance(0.3)) {
      const machine = random.pick(standby.machines);
      machine.losePower();
      machine.start();
    }
    const endMs = source.clock.nowMs() + (hidden === null ? 0 : 6000);
    await this.#runTakeoverUntil("the last member is stopped", () => source.clock.nowMs() >= endMs);
    hidden?.kill();
    source.cutOff.clear();
    // Wait for the first takeover separately, because two would exceed one timeout. It waits to see whether the source
    // restarts, and then refuses because a source member was unreachable. The second takeover waits equally long.
    const first = this.#takeoverProcess;
    if (hidden !== null && !this.#confirmsStop)
      await this.#runTakeoverUntil(
        "the takeover ends",
        () => checker.isOpen || this.#takeoverProcess !== first,
      );
    await this.#runTakeoverUntil("the standby opens", () => checker.isOpen);
  }

  async #loseSource(): Promise<void> {
    const { source, checker, workload } = this.#pair;
    this.#takeoverProcess?.kill();
    await this.#pair.catchUp();
    const kept = [...workload.permanentKeys];
    const { random } = source.environment;
    if (random.chance(0.5)) await this.#pair.endAgents();
    await workload.write();
    for (const machine of source.machines) machine.losePower();
    [checker.acceptsLoss, workload.permanentKeys] = [true, kept];
    if (random.chance(0.5)) this.#pair.ensureAgentRunning();
    await this.#retryUntilSuccess("takeover", this.#takeOverLost);
    const [, revision = "", time = ""] =
      /revision (\d+), with every write up to (\S+Z)/.exec(this.#lostSourcePlan) ?? [];
    const promised = checker.acknowledged.filter(({ timeMs }) => isoTimeText(timeMs) < time);
    const needed = Math.max(Number.parseInt(revision), ...promised.map((each) => each.revision));
    check("Takeover is safe", needed <= checker.revision, () => {
      return `the standby had revision ${checker.revision}, but its plan promises ${needed}: ${this.#lostSourcePlan}`;
    });
  }

  /** Starts a takeover while clients write, and lets it run for a random time. */
  async #begin(): Promise<void> {
    const { source, workload } = this.#pair;
    const { random, fail } = source.environment;
    this.#ensureTakeoverRunning();
    workload
      .write()
      .then(() => workload.write())
      .then(() => workload.write())
      .catch(fail);
    await source.sleep(random.int(0, 2000));
    if (this.#drawFault("takeoverKilled")) this.#takeoverProcess?.kill();
  }

  #runTakeoverUntil(what: string, holds: () => boolean): Promise<void> {
    return this.#pair.standby.requireEventually(what, () => {
      this.#ensureTakeoverRunning();
      return holds();
    });
  }

  #ensureTakeoverRunning(): void {
    if (this.#takeoverProcess?.hasEnded === false) return;
    this.#mayStopSource = false;
    this.#takeoverProcess = this.#pair.start("takeover", async (parts) => {
      using takeover = new Takeover(parts, new StandbyClient(parts), []);
      const plan = await takeover.plan();
      await plan.run(
        (line) => {
          parts.log.info(line);
          if (line.includes("Stop every member")) this.#mayStopSource = true;
          if (line.includes("must keep running")) this.#mayStopSource = false;
        },
        () => this.#confirmStop(),
      );
    });
  }

  #confirmStop(): Promise<boolean> {
    const { source } = this.#pair;
    const isDown = ({ host, address }: SimMachine): boolean =>
      source.cutOff.has(host) || !source.network.ports.has(address);
    return source.until(() => this.#confirmsStop && source.machines.every(isDown));
  }

  /** Runs a command once, and resolves to whether it has succeeded. */
  async #attempt(name: string, command: FollowCommand): Promise<boolean> {
    const attempt = this.#pair.start(name, command);
    await this.#pair.standby.requireEventually(`the ${name} ends`, () => attempt.hasEnded);
    return attempt.hasSucceeded;
  }

  #retryUntilSuccess(name: string, command: FollowCommand): Promise<void> {
    let attempt = this.#pair.start(name, command);
    return this.#pair.standby.requireEventually(`the ${name} succeeds`, () => {
      if (attempt.hasEnded && !attempt.hasSucceeded) attempt = this.#pair.start(name, command);
      return attempt.hasSucceeded;
    });
  }

  #drawFault(kind: TakeoverFault, probability: number = 0.4): boolean {
    const { source } = this.#pair;
    const { random, settings, faults } = source.environment;
    if (!settings.lifecycle?.includes(kind) || !random.chance(probability)) return false;
    source.record(kind);
    faults.count(kind);
    return true;
  }
}
