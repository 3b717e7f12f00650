/**
 * Runs one schedule on one program. Its argument is a Job, and it prints the Outcomes, both as JSON.
 * It runs in namespaces of its own, so that its end removes every process, mount and network, also after an error.
 */
import { requireDefined } from "../../../../src/base/assert.ts";
import { Random } from "../../../../src/base/random.ts";
import { MEMBERS, othersThan } from "./members.ts";
import { kindNamed, type PlannedEvent, type Schedule } from "../schedule.ts";
import { lengthOf, pausesIn, type Span } from "./pause.ts";
import { Site, Stuck } from "./site.ts";

/** A member has recovered after so many puts in a row. One would miss a member that exits soon after its start. */
const STEADY_PUTS = 8;

export interface Job {
  readonly schedule: Schedule;
  readonly program: string;
  /** The program from which an upgrade starts. */
  readonly earlierProgram: string;
  readonly etcdutl: string;
  readonly patienceMs: number;
}

interface Measurement {
  /** The time in which no member has acknowledged a write. */
  readonly pauseMs: number;
  /** `pauseMs` without the time in which the schedule kept a majority down. */
  readonly ownPauseMs: number;
  /** The pause at the member with the longest one, without the time in which the schedule kept it or a majority down. */
  readonly memberPauseMs: number;
  readonly failedCalls: number;
  /** How late the client itself was. This much of a pause may be due to a busy machine. */
  readonly lateMs: number;
}

export interface Outcome extends Measurement {
  /** Acknowledged writes that a member lacks. null if no member could be read. */
  readonly lostWrites: number | null;
  /** How often members have ended by themselves. */
  readonly exits: number;
  /** Why the cluster has not recovered by itself, or null if it has. */
  readonly stuck: string | null;
  /** The directory of the logs. */
  readonly logs: string;
}

function measure({ client, downtime }: Site, window: Span): Measurement {
  const puts = client.calls.filter((call) => call.type === "put" && call.hasSucceeded);
  const pausesAt = (ids: readonly number[]): readonly Span[] =>
    pausesIn(
      window,
      puts.filter((put) => ids.includes(put.member)).map((put) => put.endedMs),
    );
  return {
    pauseMs: lengthOf(pausesAt(MEMBERS)),
    ownPauseMs: lengthOf(pausesAt(MEMBERS), downtime.spans()),
    memberPauseMs: Math.max(...MEMBERS.map((n) => lengthOf(pausesAt([n]), downtime.spans(n)))),
    lateMs: lengthOf(pausesIn(window, client.roundsMs)),
    failedCalls: client.calls.filter((call) => !call.hasSucceeded && call.endedMs > window.fromMs).length,
  };
}

async function runEvent(site: Site, event: PlannedEvent, { program, etcdutl }: Job): Promise<Outcome> {
  let fromMs = performance.now();
  let stuck: string | null = null;
  const beginMeasuring = (): void => {
    fromMs = performance.now();
    site.client.start();
  };
  for (const n of MEMBERS) site.member(n).service.exits = 0;
  try {
    const leader = await site.leader();
    const byRole = [leader, ...othersThan([leader])];
    const targets = event.roles.map((role) => requireDefined(byRole[role], "a role has a member"));
    const first = requireDefined(targets[0], "an event has a target");
    const random = new Random(event.seed);
    beginMeasuring();
    // Otherwise every fault would begin with a round of the client.
    await Bun.sleep(random.int(200, 400));
    site.log(`== ${event.kind} at m${targets.join(", m")}; m${leader} leads`);
    await kindNamed(event.kind).run(site, { targets, first, random, program, etcdutl, beginMeasuring });
    site.log("the last step is done");
    await site.settled(STEADY_PUTS);
  } catch (error) {
    if (!(error instanceof Stuck)) throw error;
    stuck = error.message;
  }
  const window = { fromMs, toMs: performance.now() };
  await site.client.stop();
  const reads = await Promise.all(
    MEMBERS.map(async (n) => (await site.client.missingAt(n)) ?? site.client.missingAt(n)),
  );
  const lost = new Set(reads.flatMap((keys) => keys ?? []));
  if (lost.size > 0) site.log(`lost: ${[...lost].join(" ")}`);
  if (reads.includes(null)) stuck ??= `m${reads.indexOf(null)} serves no reads`;
  return {
    ...measure(site, window),
    lostWrites: reads.every((keys) => keys === null) ? null : lost.size,
    exits: MEMBERS.reduce((sum, n) => sum + site.member(n).service.exits, 0),
    stuck,
    logs: site.deployment.directory,
  };
}

async function runSchedule(job: Job): Promise<readonly Outcome[]> {
  const outcomes: Outcome[] = [];
  let site: Site | undefined;
  let isReusable = false;
  for (const event of job.schedule.events) {
    const { needs } = kindNamed(event.kind);
    const hasProxies = needs === "proxies";
    if (site === undefined || !isReusable || hasProxies || needs === "earlier release") {
      await site?.close();
      const program = needs === "earlier release" ? job.earlierProgram : job.program;
      site = await Site.create({ program, tls: job.schedule.tls, hasProxies, patienceMs: job.patienceMs });
    }
    const outcome = await runEvent(site, event, job);
    site.log(JSON.stringify(outcome));
    outcomes.push(outcome);
    isReusable = outcome.stuck === null && outcome.lostWrites === 0 && !hasProxies;
  }
  await site?.close();
  return outcomes;
}

const outcomes = await runSchedule(JSON.parse(Bun.argv[2] ?? "") as Job);
await Bun.write(Bun.stdout, JSON.stringify(outcomes));
process.exit(0);
