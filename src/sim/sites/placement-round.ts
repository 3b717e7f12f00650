/**
 * Checks both sides of rule E19 on whole members: the leadership does not move among equals, however slow they are, and
 * leaves a sick leader within 30 s.
 *
 * In the seeds 11, 43, 75 and so on, all machines first get slow links or stand still for a part of each second. Then
 * only the leader's machine does.
 */
import { defaultConfig } from "../../base/config/config.ts";
import { check } from "../checks/violation.ts";
import { WorkloadClients, type OutcomeCounts } from "../lifecycle/clients.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { PHASE_EVENT_SUBJECT } from "../trace.ts";
import { awaitLeader } from "./leadership.ts";
import { makeSick } from "./sick-machines.ts";

const ETCD_TIMING = { tickMs: 50, heartbeatMs: 100, electionTimeoutMinMs: 1000, electionTimeoutMaxMs: 2000 };
/** Long enough to measure the machines, and for a move to be due. */
const EQUALS_TIME_MS = 22_000;
const MOVE_DEADLINE_MS = 30_000;

/** Rejects with Violation. */
export async function runPlacementRound(site: ClusterSite, outcomeCounts: OutcomeCounts): Promise<void> {
  const { random, faultCounter, recordTraceEvent, fail } = site.environment;
  for (const machine of site.machines) machine.config = { ...defaultConfig(), raft: ETCD_TIMING };
  await site.bootstrap();
  const clients = new WorkloadClients(site, outcomeCounts);
  clients.run().catch(fail);

  recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what: "all machines are equally slow" });
  const first = await awaitLeader(site, clients, site.machines);
  const healAll = makeSick(site, site.machines, random.pick(["slowLinks", "pausing"] as const));
  await site.sleep(EQUALS_TIME_MS);
  healAll();
  const { term, machine } = await awaitLeader(site, clients, site.machines);
  check(
    "Leader stays",
    term === first.term,
    () => `among equals, the term rose from ${first.term} to ${term}`,
  );

  recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what: "the leader's machine is slow" });
  faultCounter.increment("sickLeader");
  const sickness = random.pick(["slowLinks", "pausing"] as const);
  const heal = makeSick(site, [machine], sickness);
  const others = site.machines.filter((each) => each !== machine);
  const hasMoved = await site.pollUntil(
    async () => (await site.statusesOf(others)).some((status) => status?.role === "leader"),
    MOVE_DEADLINE_MS,
  );
  check("A good member leads", hasMoved, () => `${machine.host} still leads after 30 s of ${sickness}`);
  const next = await awaitLeader(site, clients, others);
  check("Leader stays", next.term === term + 1, () => `the move took from term ${term} to ${next.term}`);
  heal();
  await site.requireEventually(`${machine.host} serves all writes`, () =>
    clients.votesAndServesAllWrites(machine),
  );
  faultCounter.increment("recovered");
}
