/** A source cluster, its standby cluster, and the agents that replicate from one to the other. */
import { StandbyAgent } from "../../standby/agent.ts";
import { SourceRateLimiter, type SourceLoadLimits } from "../../standby/rpc/budget.ts";
import { check } from "../checks/violation.ts";
import type { OutcomeCounts } from "../lifecycle/clients.ts";
import { ClusterSite } from "../lifecycle/site.ts";
import { FollowCommandProcess, type FollowCommandFunction } from "./follow-process.ts";
import { SourceTrafficChecker } from "./source-meter.ts";
import { StandbyChecker } from "./standby-checker.ts";
import { StandbyWorkload } from "./workload.ts";
import { reloadStandbyFromSource, SOURCE_MAY_HAVE_LOST_KEYS_MESSAGE } from "../../standby/loading.ts";

export class SourceAndStandby {
  readonly source: ClusterSite;
  readonly standby: ClusterSite;
  readonly checker: StandbyChecker;
  readonly sourceTrafficChecker: SourceTrafficChecker;
  readonly workload: StandbyWorkload;
  /** Whether the source has lost writes since the standby last caught up. */
  hasDiverged = false;
  #hasAgentWithReloadFlag = false;
  readonly #followCommandProcesses: FollowCommandProcess[] = [];
  readonly #agents: StandbyAgent[] = [];

  constructor(source: ClusterSite, outcomes: OutcomeCounts) {
    this.source = source;
    this.standby = new ClusterSite(source.environment, source.machines.length, source);
    this.checker = new StandbyChecker(source, this.standby);
    this.sourceTrafficChecker = new SourceTrafficChecker(source, this.checker);
    this.workload = new StandbyWorkload(source, this.standby, this.checker, outcomes);
  }

  startCommand(name: string, command: FollowCommandFunction): FollowCommandProcess {
    return new FollowCommandProcess(this.source, this.standby, name, command);
  }

  startAgent(reloads: boolean = false, allowance: Partial<SourceLoadLimits> = {}): void {
    this.#hasAgentWithReloadFlag ||= reloads;
    const process = this.startCommand(`agent${this.#followCommandProcesses.length}`, async (parts) => {
      if (reloads) await reloadStandbyFromSource(parts);
      const budget = new SourceRateLimiter(parts.clock, {
        ...parts.source.budget.sourceLoadLimits,
        ...allowance,
      });
      this.sourceTrafficChecker.backlogLimitBytesByAgent.set(
        parts.clock,
        budget.sourceLoadLimits.maxWatchBacklogBytes,
      );
      const agent = new StandbyAgent({ ...parts, source: { ...parts.source, budget } });
      await agent.initializeStandby();
      this.#agents.push(agent);
      await agent.run();
    });
    this.#followCommandProcesses.push(process);
  }

  async stopOrKillAgents(): Promise<void> {
    const { random, fail } = this.source.environment;
    for (const agent of this.#agents.splice(0)) if (random.chance(0.5)) agent.stop().catch(fail);
    await this.source.sleep(random.int(0, 200));
    this.killAgents();
  }

  killAgents(): void {
    this.#hasAgentWithReloadFlag = false;
    this.#agents.length = 0;
    this.source.traceOperatorAction("kills the agents");
    for (const process of this.#followCommandProcesses.splice(0)) process.kill();
  }

  /** Starts an agent if none runs, as a service manager does. */
  ensureAgentRunning(allowance?: Partial<SourceLoadLimits>): void {
    if (this.#followCommandProcesses.every(({ hasEnded }) => hasEnded)) this.startAgent(false, allowance);
  }

  /** Stops any agent that was started with --reload, then waits until the standby has caught up. */
  async stopReloadingAgentsAndAwaitCatchUp(): Promise<void> {
    if (this.#hasAgentWithReloadFlag) await this.stopOrKillAgents();
    await this.waitForStandbyCatchUp();
  }

  /**
   * Waits until the standby has the same data as the source, and rejects with Violation on timeout. If the standby
   * reports a valid reason for needing --reload, the agent is restarted with that flag.
   */
  async waitForStandbyCatchUp(): Promise<void> {
    const { source, checker } = this;
    const formerMs = checker.storedNotes?.currentMs ?? 0;
    const isCurrent = (): boolean =>
      checker.storedNotes?.fault === "" &&
      checker.storedNotes.currentMs > formerMs &&
      checker.isStandbyInSync;
    const hasCaughtUp = await source.pollUntil(async () => {
      this.ensureAgentRunning();
      if (
        checker.storedNotes?.fault.includes(this.hasDiverged ? "--reload" : SOURCE_MAY_HAVE_LOST_KEYS_MESSAGE)
      ) {
        await this.stopOrKillAgents();
        this.startAgent(true);
        return source.pollUntil(isCurrent, 20_000);
      }
      return isCurrent();
    });
    check("Standby catches up", hasCaughtUp, () => `it stays behind: ${JSON.stringify(checker.storedNotes)}`);
    this.hasDiverged = false;
  }
}
