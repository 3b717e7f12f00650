/**
 * Tests how a standby cluster takes over from its source. Faults disrupt the first attempts, and the last attempt must
 * succeed.
 */
import { isoTimeText } from "../../backup/archive/coverage-text.ts";
import { CORRUPT_ALARM } from "../../engine/kv/cluster-info.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { reloadStandbyFromSource } from "../../standby/loading.ts";
import { StandbyClient } from "../../standby/standby-client.ts";
import { connectSource } from "../../standby/source.ts";
import { abortTakeover, planTakeoverOfLostSource } from "../../standby/takeover/exits.ts";
import { fenceAlarmMemberId, setFence } from "../../standby/rpc/fence.ts";
import { ClusterLink } from "../../standby/rpc/link.ts";
import { Takeover } from "../../standby/takeover/takeover.ts";
import { check } from "../checks/violation.ts";
import type { TakeoverFault } from "../faults/fault-kinds.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import { etcdRequest } from "../world/clients/etcd-messages.ts";
import { wallTimeWithoutDriftMs } from "../world/os/host-process.ts";
import {
  STANDBY_AGENT_HOST,
  type FollowCommandFunction,
  type FollowCommandProcess,
} from "./follow-process.ts";
import type { SourceAndStandby } from "./site-pair.ts";

/** The probability of each recoverable takeover fault. It is high because few seeds reach a takeover. */
const RECOVERABLE_FAULT_CHANCE = 0.75;
const MAX_TIME_TO_NOTICE_UNFENCING_MS = 10_000;
/** The possible delays before a process supervisor restarts the source's members. */
const SOURCE_RESTART_DELAYS_MS = [1000, 1000, 5000, 25_000] as const;
const PARTITION_DURATION_MS = 4000;

const abortTakeoverCommand: FollowCommandFunction = (parts) => abortTakeover(parts, new StandbyClient(parts));

const runTakeoverPlanning: FollowCommandFunction = (parts) =>
  new Takeover(parts, new StandbyClient(parts), []).plan();

export class TakeoverScenarios {
  readonly #clusters: SourceAndStandby;
  #takeoverProcess: FollowCommandProcess | null = null;
  /** Whether the last takeover has told the operator to stop the source. */
  #mayStopSource = false;
  /**
   * Whether the operator confirms that the source has stopped for good. Otherwise the takeover waits to see whether the
   * source restarts.
   */
  #operatorConfirmsSourceStopped = true;
  /** The text of the last plan that --source-is-lost printed. It states which writes are kept. */
  #lostSourcePlanText = "";

  readonly #takeOverFromLostSource: FollowCommandFunction = async (parts) => {
    const plan = await planTakeoverOfLostSource(parts, new StandbyClient(parts));
    this.#lostSourcePlanText = plan.confirmationLines.join(" ") || this.#lostSourcePlanText;
    await plan.run(parts.log.info);
  };

  readonly #unfence: FollowCommandFunction = async (parts) => {
    using source = await connectSource(parts.source, parts.clock);
    await setFence(source, fenceAlarmMemberId(this.#clusters.standby.expectedClusterId), false);
  };

  constructor(pair: SourceAndStandby) {
    this.#clusters = pair;
  }

  /**
   * First runs takeovers that are aborted or must fail, and may skip most of them at random. Then runs a takeover that
   * must succeed, and checks its result. Rejects with Violation.
   */
  async run(): Promise<void> {
    const { workload, checker } = this.#clusters;
    await workload.sendRandomWrites();
    await workload.grantLongLivedLease();
    workload.mayChangeUsers = false;
    await this.#falselyDeclareSourceLost();
    if (this.#decideWhetherToInjectFault("takeoverAborted", RECOVERABLE_FAULT_CHANCE))
      await this.#abortTakeover();
    if (this.#decideWhetherToInjectFault("stoppedTooEarly", RECOVERABLE_FAULT_CHANCE))
      await this.#stopSourceBeforeFence();
    if (this.#decideWhetherToInjectFault("changedBehindFence", RECOVERABLE_FAULT_CHANCE))
      await this.#addLeaseAndUserAroundFencing();
    if (this.#decideWhetherToInjectFault("fenceLifted", RECOVERABLE_FAULT_CHANCE)) {
      await this.#liftFence();
      await this.#disarmAlarmUnobserved();
    }
    if (this.#decideWhetherToInjectFault("fenceOutOfSight", 0.2)) await this.#liftFenceWhileAgentIsCutOff();
    await (this.#decideWhetherToInjectFault("sourceLost", 0.3)
      ? this.#loseSourceAndTakeOver()
      : this.#completeTakeover());
    await workload.checkAfterTakeover();
    await workload.checkLeaseTtlsWereReset();
    this.#takeoverProcess?.kill();
    if (
      !checker.isDataLossAccepted &&
      this.#decideWhetherToInjectFault("sourceReturned", RECOVERABLE_FAULT_CHANCE)
    )
      await this.#restartSourceAfterTakeover();
  }

  /**
   * Runs a takeover with --source-is-lost although the source is still running. The agents are stopped first, so the
   * command must detect the live source without their help.
   */
  async #falselyDeclareSourceLost(): Promise<void> {
    await this.#clusters.stopOrKillAgents();
    await this.#runCommandOnce("takeover", this.#takeOverFromLostSource);
    this.#clusters.ensureAgentRunning();
  }

  async #abortTakeover(): Promise<void> {
    const { source, workload, checker } = this.#clusters;
    await this.#beginTakeover();
    if (source.environment.random.chance(0.6)) {
      await this.#keepTakeoverRunningUntil("the source may be stopped", () => this.#mayStopSource);
      // Stop the agents before the abort. The abort must reset the takeover state in the standby, but a running agent
      // would reset it too, and so hide a faulty abort.
      await this.#clusters.stopOrKillAgents();
    }
    await this.#retryUntilSuccess("abort", abortTakeoverCommand);
    // An abort does not stop a takeover that is still planning. So kill the takeover's process, and then abort a second
    // time.
    this.#takeoverProcess?.kill();
    await source.sleep(500);
    await this.#retryUntilSuccess("abort", abortTakeoverCommand);
    check(
      "Takeover is safe",
      checker.storedNotes?.sealedMs === 0,
      () => "the standby is sealed after an abort",
    );
    this.#clusters.ensureAgentRunning();
    await source.requireEventually("the source takes writes after an abort", () =>
      workload.putPermanentKey(),
    );
  }

  /** Stops the source before it is fenced, while the standby still lacks a write. The takeover must refuse to proceed. */
  async #stopSourceBeforeFence(): Promise<void> {
    const { source, workload } = this.#clusters;
    await this.#clusters.stopOrKillAgents();
    await workload.putPermanentKey();
    for (const machine of source.machines) machine.kill();
    this.#ensureTakeoverRunning();
    await source.requireEventually("the takeover refuses", () => this.#takeoverProcess?.hasEnded === true);
    await this.#startSource();
    await this.#clusters.waitForStandbyCatchUp();
  }

  /**
   * Changes the source in two ways that create no revision: grants a lease just before the fence is raised, and adds a
   * user while the source is fenced.
   */
  async #addLeaseAndUserAroundFencing(): Promise<void> {
    const { workload, checker } = this.#clusters;
    await workload.grantKeylessLease();
    await this.#keepTakeoverRunningUntil("the source may be stopped", () => this.#mayStopSource);
    await workload.addUser();
    await this.#keepTakeoverRunningUntil(
      "the standby has the new user",
      () => checker.isStandbyInSync && this.#mayStopSource,
    );
  }

  /**
   * Lifts the fence during a takeover, as "follow fence --abort" does. The takeover or an agent must detect the missing
   * fence even if no client writes.
   */
  async #liftFence(): Promise<void> {
    const { source, workload, checker } = this.#clusters;
    await this.#beginTakeover();
    await this.#retryUntilSuccess("unfence", this.#unfence);
    const liftedMs = wallTimeWithoutDriftMs(source.environment.timeline);
    // `sealedMs` is the time at which the standby last matched the fenced source. Once the fence is lifted, the old
    // value must not remain. It must either be reset to 0, or be replaced by a later time if the takeover has fenced
    // the source again.
    const isNoticed = (): boolean =>
      checker.storedNotes?.sealedMs === 0 || (checker.storedNotes?.sealedMs ?? 0) > liftedMs;
    check("Takeover is safe", await source.pollUntil(isNoticed, MAX_TIME_TO_NOTICE_UNFENCING_MS), () => {
      return "the standby stays sealed without a fence";
    });
    await workload.sendRandomWrites();
    await source.sleep(1000);
  }

  /**
   * Does what "etcdctl alarm disarm" does, while neither a takeover nor an agent runs. The standby stays sealed, and a
   * later takeover would trust that, so the source must go on refusing writes.
   */
  async #disarmAlarmUnobserved(): Promise<void> {
    const { source, standby, workload, checker } = this.#clusters;
    await this.#keepTakeoverRunningUntil("the source may be stopped", () => this.#mayStopSource);
    this.#takeoverProcess?.kill();
    await this.#clusters.stopOrKillAgents();
    const disarm = etcdRequest(
      "Maintenance/Alarm",
      [1, 2],
      [2, fenceAlarmMemberId(standby.expectedClusterId)],
      [3, CORRUPT_ALARM],
    );
    for (const machine of source.machines) await source.callEtcdApi(machine, disarm);
    const hasWritten = await workload.putPermanentKey();
    check(
      "Takeover is safe",
      !hasWritten || checker.storedNotes?.sealedMs === 0,
      () => "the source takes a write after alarm disarm, and the standby stays sealed",
    );
    this.#clusters.ensureAgentRunning();
  }

  /**
   * Cuts `raftkv follow` off from the source, then lifts the fence from another machine, writes a key and stops the source. The standby
   * lacks that key, so the takeover must fail.
   */
  async #liftFenceWhileAgentIsCutOff(): Promise<void> {
    const { source, standby, workload } = this.#clusters;
    await this.#keepTakeoverRunningUntil("the source may be stopped", () => this.#mayStopSource);
    source.network.unreachableHostsBySender.set(
      STANDBY_AGENT_HOST,
      source.machines.map(({ host }) => host),
    );
    const { address } = source.machines[0];
    const dialer = source.authenticator.privilegedDialer;
    await source.requireEventually("the source takes a write", async () => {
      using link = new ClusterLink(
        { name: "source", addresses: [address], dialer, loadAccounts: async () => [] },
        address,
      );
      await setFence(link, fenceAlarmMemberId(standby.expectedClusterId), false).catch(nullIfRaftKvError);
      return workload.putPermanentKey();
    });
    await source.sleep(PARTITION_DURATION_MS);
    for (const machine of source.machines) machine.kill();
    source.network.unreachableHostsBySender.clear();
    await source.requireEventually("the takeover ends", () => this.#takeoverProcess?.hasEnded === true);
    await this.#startSource();
    await this.#clusters.waitForStandbyCatchUp();
  }

  /**
   * Restarts all source members, as a process supervisor would. The takeover must not conclude that the source has
   * stopped permanently.
   */
  async #restartSource(): Promise<void> {
    const { source, workload, checker } = this.#clusters;
    this.#operatorConfirmsSourceStopped = false;
    for (const machine of source.machines) machine.kill();
    await source.sleep(source.environment.random.pick(SOURCE_RESTART_DELAYS_MS));
    await this.#startSource();
    await workload.renewLongLivedLease();
    check(
      "Takeover is safe",
      !checker.isStandbyOpenForWrites,
      () => "a restart of the source counts as its stop",
    );
    await this.#keepTakeoverRunningUntil("the source may be stopped", () => this.#mayStopSource);
  }

  async #startSource(): Promise<void> {
    const { source } = this.#clusters;
    for (const machine of source.machines) machine.start();
    await source.learnClusterIdFromEach(source.machines);
  }

  /**
   * Restarts the old source after the takeover, and checks that it still refuses writes. Also checks that it is no
   * longer possible to abort the takeover, to reload the standby, or to take over again.
   */
  async #restartSourceAfterTakeover(): Promise<void> {
    const { workload } = this.#clusters;
    await this.#startSource();
    for (const [name, command] of Object.entries({
      abort: abortTakeoverCommand,
      reload: reloadStandbyFromSource,
      takeover: runTakeoverPlanning,
    }))
      check(
        "Takeover is safe",
        !(await this.#runCommandOnce(name, command)),
        () => `the ${name} succeeds after the takeover`,
      );
    check("Takeover is safe", !(await workload.putPermanentKey()), () => "both clusters take writes");
  }

  async #completeTakeover(): Promise<void> {
    const { source, standby, checker } = this.#clusters;
    const { random } = source.environment;
    await this.#beginTakeover();
    await this.#keepTakeoverRunningUntil("the source may be stopped", () => this.#mayStopSource);
    if (this.#decideWhetherToInjectFault("sourceRestarted")) await this.#restartSource();
    // The operator usually confirms that the source has stopped. That can be a mistake: in some runs, one member
    // (`hidden`) is only partitioned away, and keeps running.
    this.#operatorConfirmsSourceStopped = random.chance(0.9);
    const hidden = this.#decideWhetherToInjectFault("stopOnlySeeming", RECOVERABLE_FAULT_CHANCE)
      ? random.pick(source.machines)
      : null;
    if (hidden !== null) source.isolatedHosts.add(hidden.host);
    for (const machine of random.shuffle(source.machines).filter((each) => each !== hidden)) {
      await (random.chance(0.5) ? machine.stop() : machine.kill());
      await source.sleep(random.intSkewedToMin(1, 500));
    }
    if (this.#decideWhetherToInjectFault("takeoverKilled")) this.#takeoverProcess?.kill();
    if (random.chance(0.3)) {
      const machine = random.pick(standby.machines);
      machine.losePower();
      machine.start();
    }
    const endMs = source.clock.nowMs() + (hidden === null ? 0 : 6000);
    await this.#keepTakeoverRunningUntil("the last member is stopped", () => source.clock.nowMs() >= endMs);
    hidden?.kill();
    source.isolatedHosts.clear();
    // If `hidden` was partitioned away, and the operator does not confirm that the source has stopped, the current
    // takeover attempt refuses to proceed. The next attempt can succeed, because the partition is over and `hidden` is
    // visibly down. Each attempt waits a long time to see whether the source restarts, so give each its own timeout.
    const first = this.#takeoverProcess;
    if (hidden !== null && !this.#operatorConfirmsSourceStopped)
      await this.#keepTakeoverRunningUntil(
        "the takeover ends",
        () => checker.isStandbyOpenForWrites || this.#takeoverProcess !== first,
      );
    await this.#keepTakeoverRunningUntil("the standby opens", () => checker.isStandbyOpenForWrites);
  }

  async #loseSourceAndTakeOver(): Promise<void> {
    const { source, checker, workload } = this.#clusters;
    this.#takeoverProcess?.kill();
    await this.#clusters.waitForStandbyCatchUp();
    const kept = [...workload.keysThatMustSurvive];
    const { random } = source.environment;
    if (random.chance(0.5)) await this.#clusters.stopOrKillAgents();
    await workload.sendRandomWrites();
    for (const machine of source.machines) machine.losePower();
    [checker.isDataLossAccepted, workload.keysThatMustSurvive] = [true, kept];
    if (random.chance(0.5)) this.#clusters.ensureAgentRunning();
    await this.#retryUntilSuccess("takeover", this.#takeOverFromLostSource);
    const [, revision = "", time = ""] =
      /revision (\d+), with every write up to (\S+Z)/.exec(this.#lostSourcePlanText) ?? [];
    const promised = checker.acknowledgedWrites.filter(({ timeMs }) => isoTimeText(timeMs) < time);
    const needed = Math.max(Number.parseInt(revision), ...promised.map((each) => each.revision));
    check("Takeover is safe", needed <= checker.standbyRevision, () => {
      return `the standby had revision ${checker.standbyRevision}, but its plan promises ${needed}: ${this.#lostSourcePlanText}`;
    });
  }

  /** Starts a takeover while clients write, and lets it run for a random time. */
  async #beginTakeover(): Promise<void> {
    const { source, workload } = this.#clusters;
    const { random, fail } = source.environment;
    this.#ensureTakeoverRunning();
    workload
      .sendRandomWrites()
      .then(() => workload.sendRandomWrites())
      .then(() => workload.sendRandomWrites())
      .catch(fail);
    await source.sleep(random.int(0, 2000));
    if (this.#decideWhetherToInjectFault("takeoverKilled")) this.#takeoverProcess?.kill();
  }

  #keepTakeoverRunningUntil(what: string, holds: () => boolean): Promise<void> {
    return this.#clusters.standby.requireEventually(what, () => {
      this.#ensureTakeoverRunning();
      return holds();
    });
  }

  #ensureTakeoverRunning(): void {
    if (this.#takeoverProcess?.hasEnded === false) return;
    this.#mayStopSource = false;
    this.#takeoverProcess = this.#clusters.startCommand("takeover", async (parts) => {
      using takeover = new Takeover(parts, new StandbyClient(parts), []);
      const plan = await takeover.plan();
      await plan.run(
        (line) => {
          parts.log.info(line);
          if (line.includes("Stop every member")) this.#mayStopSource = true;
          if (line.includes("must keep running")) this.#mayStopSource = false;
        },
        () => this.#confirmSourceStopped(),
      );
    });
  }

  #confirmSourceStopped(): Promise<boolean> {
    const { source } = this.#clusters;
    const isDown = ({ host, address }: SimMachine): boolean =>
      source.isolatedHosts.has(host) || !source.network.ports.has(address);
    return source.pollUntil(() => this.#operatorConfirmsSourceStopped && source.machines.every(isDown));
  }

  /** Runs a command once, and resolves to whether it has succeeded. */
  async #runCommandOnce(name: string, command: FollowCommandFunction): Promise<boolean> {
    const attempt = this.#clusters.startCommand(name, command);
    await this.#clusters.standby.requireEventually(`the ${name} ends`, () => attempt.hasEnded);
    return attempt.hasSucceeded;
  }

  #retryUntilSuccess(name: string, command: FollowCommandFunction): Promise<void> {
    let attempt = this.#clusters.startCommand(name, command);
    return this.#clusters.standby.requireEventually(`the ${name} succeeds`, () => {
      if (attempt.hasEnded && !attempt.hasSucceeded) attempt = this.#clusters.startCommand(name, command);
      return attempt.hasSucceeded;
    });
  }

  #decideWhetherToInjectFault(kind: TakeoverFault, probability: number = 0.4): boolean {
    return this.#clusters.source.decideWhetherToInjectFault(kind, probability);
  }
}
