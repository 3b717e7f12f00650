/** A source cluster, its standby cluster, and the agents that replicate from one to the other. */
import { StandbyAgent } from "../../standby/agent.ts";
import { SourceBudget, type SourceLoadLimits } from "../../standby/rpc/budget.ts";
import { check } from "../checks/violation.ts";
import type { OutcomeCounts } from "../lifecycle/clients.ts";
import { Site } from "../lifecycle/site.ts";
import { FollowProcess, type FollowCommand } from "./follow-process.ts";
import { SourceMeter } from "./source-meter.ts";
import { StandbyChecker } from "./standby-checker.ts";
import { StandbyWorkload } from "./workload.ts";
import { reload, UNPROVEN_ANCESTRY_MESSAGE } from "../../standby/loading.ts";

export class SitePair {
  readonly source: Site;
  readonly standby: Site;
  readonly checker: StandbyChecker;
  readonly meter: SourceMeter;
  readonly workload: StandbyWorkload;
  /** Whether the source has changed its history since the standby last caught up. */
  hasDiverged = false;
  #mayReload = false;
  readonly #processes: FollowProcess[] = [];
  readonly #agents: StandbyAgent[] = [];

  constructor(source: Site, outcomes: OutcomeCounts) {
    this.source = source;
    this.standby = new Site(source.environment, source.machines.length, source);
    this.checker = new StandbyChecker(source, this.standby);
    this.meter = new SourceMeter(source, this.checker);
    this.workload = new StandbyWorkload(source, this.standby, this.checker, outcomes);
  }

  start(name: string, command: FollowCommand): FollowProcess {
    return new FollowProcess(this.source, this.standby, name, command);
  }

  startAgent(reloads: boolean = false, allowance: Partial<SourceLoadLimits> = {}): void {
    this.#mayReload ||= reloads;
    const process = this.start(`agent${this.#processes.length}`, async (parts) => {
      if (reloads) await reload(parts);
      const budget = new SourceBudget(parts.clock, { ...parts.source.budget.allowance, ...allowance });
      this.meter.backlogLimitsByAgent.set(parts.clock, budget.allowance.backlogBytes);
      const agent = new StandbyAgent({ ...parts, source: { ...parts.source, budget } });
      await agent.begin();
      this.#agents.push(agent);
      await agent.run();
    });
    this.#processes.push(process);
  }

  async endAgents(): Promise<void> {
    const { random, fail } = this.source.environment;
    for (const agent of this.#agents.splice(0)) if (random.chance(0.5)) agent.stop().catch(fail);
    await this.source.sleep(random.int(0, 200));
    this.killAgents();
  }

  killAgents(): void {
    this.#mayReload = false;
    this.#agents.length = 0;
    this.source.record("kills the agents");
    for (const process of this.#processes.splice(0)) process.kill();
  }

  /** Starts an agent if none runs, as a service manager does. */
  ensureAgentRunning(allowance?: Partial<SourceLoadLimits>): void {
    if (this.#processes.every(({ hasEnded }) => hasEnded)) this.startAgent(false, allowance);
  }

  /** Stops any agent that was started with --reload, then waits until the standby has caught up. */
  async settle(): Promise<void> {
    if (this.#mayReload) await this.endAgents();
    await this.catchUp();
  }

  /**
   * Waits until the standby equals the source. Restarts the agent with --reload if the standby has a valid reason to
   * ask for that. Rejects with Violation.
   */
  async catchUp(): Promise<void> {
    const { source, checker } = this;
    const formerMs = checker.notes?.currentMs ?? 0;
    const isCurrent = (): boolean =>
      checker.notes?.fault === "" && checker.notes.currentMs > formerMs && checker.areEqual;
    const hasCaughtUp = await source.until(async () => {
      this.ensureAgentRunning();
      if (checker.notes?.fault.includes(this.hasDiverged ? "--reload" : UNPROVEN_ANCESTRY_MESSAGE)) {
        await this.endAgents();
        this.startAgent(true);
        await source.until(isCurrent, 20_000);
      }
      return isCurrent();
    });
    check("Standby catches up", hasCaughtUp, () => `it stays behind: ${JSON.stringify(checker.notes)}`);
    this.hasDiverged = false;
  }
}
