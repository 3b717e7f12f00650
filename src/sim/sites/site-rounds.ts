/**
 * Checks rule E18 on whole members with the default timeouts. They stand at sites with unequal round trips of up to half
 * a second. A leader must be elected and stay, and its loss may cost only two terms.
 *
 * The seeds 15, 47, 79 and so on have three sites, with round trips from 2 ms on. In each round the leader goes silent,
 * is killed or stops, or all members restart, or the distances change. The term must not rise without a fault. The
 * links lose no packets.
 */
import { defaultConfig } from "../../base/config/config.ts";
import { check } from "../checks/violation.ts";
import type { SiteFault } from "../faults/fault-kinds.ts";
import { WorkloadClients, type OutcomeCounts } from "../lifecycle/clients.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { PHASE_EVENT_SUBJECT } from "../trace.ts";
import { awaitLeader, ELECTION_DEADLINE_MS, type Leadership } from "./leadership.ts";

const ROUND_TRIPS_MS = [2, 30, 80, 150, 250, 330, 500] as const;
const SITE_COUNT = 3;
/** The default of etcdctl. */
const CALL_TIMEOUT_MS = 5000;
const QUIET_TIME_MS = 6000;
const MAX_TERMS_PER_LOST_LEADER = 2;

export class SiteRounds {
  readonly #site: ClusterSite;
  readonly #clients: WorkloadClients;
  /** The handovers to a better placed member. Each rightly takes a term. */
  #moveCount = 0;

  constructor(site: ClusterSite, outcomeCounts: OutcomeCounts) {
    this.#site = site;
    this.#clients = new WorkloadClients(site, outcomeCounts);
  }

  /** Rejects with Violation. */
  async run(kinds: readonly [SiteFault, ...SiteFault[]], rounds: number): Promise<void> {
    const site = this.#site;
    const { random, faultCounter, recordTraceEvent, fail } = site.environment;
    for (const machine of site.machines) {
      machine.config = defaultConfig();
      machine.onLog = (line) => void (this.#moveCount += Number(line.includes("it is far from the others")));
    }
    site.callTimeoutMs = CALL_TIMEOUT_MS;
    this.#drawDistances();
    await site.bootstrap();
    this.#clients.run().catch(fail);
    for (let left = rounds; left > 0; left--) {
      recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what: "members are far apart" });
      const leadership = await this.#checkLeaderStays();
      const kind = random.pick(kinds);
      site.traceOperatorAction(kind);
      faultCounter.increment(kind);
      await this.#inject(kind, leadership);
      await this.#awaitAllServing();
      faultCounter.increment("recovered");
    }
    await this.#checkLeaderStays();
    // The audit that follows needs a moment without a heartbeat in flight.
    site.network.distanceUs = () => 0;
  }

  /** The round trips between sites are drawn one by one, so that the direct way may be longer than a detour. */
  #drawDistances(): void {
    const { machines, network, environment } = this.#site;
    const tripsMs = Array.from({ length: SITE_COUNT }, () => environment.random.pick(ROUND_TRIPS_MS));
    const siteOf = new Map(machines.map(({ host }, at) => [host, at % SITE_COUNT]));
    this.#site.traceOperatorAction(`the sites are ${tripsMs.join(", ")} ms apart`);
    network.distanceUs = (from, to) => {
      const [a, b] = [siteOf.get(from), siteOf.get(to)];
      return a === undefined || b === undefined || a === b ? 0 : 500 * (tripsMs[a + b - 1] ?? 0);
    };
  }

  async #inject(kind: SiteFault, { machine, term }: Leadership): Promise<void> {
    const site = this.#site;
    if (kind === "distancesChanged") {
      this.#drawDistances();
      return site.sleep(ELECTION_DEADLINE_MS);
    }
    if (kind === "allSitesRestarted") {
      for (const each of site.machines) each.kill();
      return site.startInRandomOrder(1000);
    }
    const movesBefore = this.#moveCount;
    if (kind === "farLeaderSilent") site.isolatedHosts.add(machine.host);
    else if (kind === "farLeaderKilled") machine.kill();
    else await machine.stop();
    const next = await awaitLeader(
      site,
      this.#clients,
      site.machines.filter((each) => each !== machine),
    );
    check(
      "Leader stays",
      next.term - term <= MAX_TERMS_PER_LOST_LEADER + this.#moveCount - movesBefore,
      () => {
        return `the loss of the leader of term ${term} took until term ${next.term}`;
      },
    );
    site.isolatedHosts.clear();
    machine.start();
  }

  async #checkLeaderStays(): Promise<Leadership> {
    const site = this.#site;
    const movesBefore = this.#moveCount;
    const first = await awaitLeader(site, this.#clients, site.machines);
    await site.sleep(QUIET_TIME_MS);
    const last = await awaitLeader(site, this.#clients, site.machines);
    check("Leader stays", last.term - first.term <= this.#moveCount - movesBefore, () => {
      return `without a fault, the term rose from ${first.term} to ${last.term}`;
    });
    return last;
  }

  async #awaitAllServing(): Promise<void> {
    for (const machine of this.#site.machines)
      await this.#site.requireEventually(`${machine.host} serves all writes`, () =>
        this.#clients.votesAndServesAllWrites(machine),
      );
  }
}
