/**
 * `make outages` runs the same schedules of everyday events on etcd and on RaftKV, and prints a table in Markdown. It
 * needs root, Go, `nft`, `strace` and the git history. Use a machine that does nothing else: the output says how busy
 * it was, and how late the client itself was.
 *
 *   make outages                                                # seeds 1 to 100, one run for each core
 *   make outages ARGS="--seeds 1-20,35 --list"                  # only print the schedules
 *   make outages ARGS="--kinds swapped-ips,crash --parallel 1"  # only these events of the schedules
 *   make outages ARGS="--programs etcd,dist/raftkv-95f98a20"    # etcd, raftkv (this build), or paths
 *   make outages ARGS="--results dist/outages.jsonl"            # continue a run; a new build reuses etcd's results
 *
 * A seed gives two events, each at one, two or all of three members. All kinds are equally frequent, and events/ has
 * their steps. Even seeds have mutual TLS, and so do those that change certificates. Both programs get the same flags,
 * etcd's default timings, names in the peer URLs, and two name servers. A member that fails is started again after 5 s,
 * as by systemd.
 *
 * Every 200 ms, the client begins a put at each member that the schedule does not keep down. It renews a lease at each
 * once a second. Calls have a timeout of 5 s.
 *
 * - pause: the gaps of more than 300 ms in which no member acknowledges a put, each less the usual 200 ms, from the
 *   event until the recovery
 * - while a majority is up: the pause without the time in which the schedule keeps two members stopped, paused or cut
 *   off. The time to stop and to start counts
 * - at the worst member: the same for the puts at one member, also without the time in which that member is kept down.
 *   It is not judged
 * - lost writes: acknowledged puts that a linearizable read at any member lacks afterwards, unless the event itself may
 *   have destroyed every copy
 * - recovered: no step of the operator has waited for 30 s, and within 30 s of the last, every member has served eight
 *   puts in a row and a renewal
 *
 * The run exits with 1 unless RaftKV meets these goals, and with 2 if a schedule could not run. With `--no-times`, as
 * in `make test-long`, it judges only the first two, and waits for 60 s.
 *
 * 1. It loses no write in an event in which etcd loses none.
 * 2. It recovers wherever etcd recovers without a loss.
 * 3. In no kind of event is its median pause more than 1 s longer than etcd's.
 * 4. Its pauses while a majority is up add up to at most a third of etcd's. Only events from which both recover count.
 * 5. Each failover without DNS takes less than 1 s.
 *
 * For each event in which RaftKV does worse, the run prints the command that repeats it, and keeps the members' logs
 * and `operator.log`. `--keep-logs` keeps all. After a loss or without a recovery, the next event gets a new cluster.
 *
 * The comparison has these limits:
 *
 * - No clock steps, because etcd's cannot be changed apart from the machine's. The simulator has such steps.
 * - RaftKV is upgraded from its last release, but etcd restarts with the same version.
 * - Each volume is a tmpfs with a few hundred keys, and a power cut keeps unsynced writes. `strace` makes a disk slow,
 *   and signals limit the CPU.
 * - Two members that are put back to copies start one after the other. Started together, they can outvote the third in
 *   either program.
 */
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { availableParallelism, cpus, tmpdir } from "node:os";
import { basename, dirname, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { earlierRelease, EXECUTABLE, realEtcd, realEtcdutl } from "../../harness/programs.ts";
import { print, refuse } from "../../harness/driver.ts";
import { Results, runJob } from "./jobs.ts";
import { describeOutcome, outcomeOn, report, type Row } from "./report.ts";
import type { Job } from "./run/worker.ts";
import { describeEvent, KIND_NAMES, kindNamed, scheduleOf, type Schedule } from "./schedule.ts";
import { isSuspect, safetyGoals, sum, timeGoals } from "./verdict.ts";

const LAST_RELEASE = "9f757db6";
/** Starts cost the most CPU time, so the first jobs do not begin together. */
const STAGGER_MS = 2000;

const { values: options } = parseArgs({
  options: {
    seeds: { type: "string", default: "1-100" },
    kinds: { type: "string" },
    programs: { type: "string", default: "etcd,raftkv" },
    parallel: { type: "string", default: `${Math.min(availableParallelism(), 16)}` },
    results: { type: "string" },
    "no-times": { type: "boolean", default: false },
    "keep-logs": { type: "boolean", default: false },
    list: { type: "boolean", default: false },
  },
});
const judgesTimes = !options["no-times"];
const programs = options.programs.split(",");
const schedules = chosenSchedules();
if (!/^[1-9]\d*$/.test(options.parallel)) refuse("--parallel takes a number from 1");
if (options.list) {
  for (const schedule of schedules)
    print(`${titleOf(schedule)}: ${schedule.events.map(describeEvent).join("; ")}`);
  process.exit(0);
}
const obstacle = whyUnavailable() ?? ["nft", "ss", "strace", "go"].find((tool) => Bun.which(tool) === null);
if (obstacle !== undefined)
  refuse(`this needs root, network namespaces, nft, ss, strace and go: ${obstacle}`);

const planned = new Set(schedules.flatMap(({ events }) => events.map(({ kind }) => kindNamed(kind).needs)));
const etcd = programs.includes("etcd") ? await realEtcd() : "";
const etcdutl = planned.has("etcdutl") ? await realEtcdutl() : "";
const lastRelease = planned.has("earlier release") ? earlierRelease(LAST_RELEASE) : "";
const results = new Results(options.results);
const logs = mkdtempSync(join(tmpdir(), "outages-"));
/** The directories of the jobs whose logs stay. */
const kept = new Set<string>();

await runMissingJobs();
const rows = schedules.flatMap(rowsOf);
print(`\n${report(programs, rows)}`);
if (programs.includes("etcd"))
  for (const program of programs.filter((name) => name !== "etcd")) judge(program);
else print("\nWithout etcd, nothing is judged.");
const unfinished = schedules.filter((schedule) => rowsOf(schedule).length === 0);
if (unfinished.length > 0) {
  print(`\nFAILED to run, and not in the table: ${commandFor(unfinished, programs)}`);
  process.exitCode = 2;
}
removeLogs();

function chosenSchedules(): readonly Schedule[] {
  const kinds = options.kinds?.split(",");
  const unknown = kinds?.find((kind) => !KIND_NAMES.includes(kind));
  if (unknown !== undefined) refuse(`there is no kind "${unknown}": choose from ${KIND_NAMES.join(", ")}`);
  const seeds = options.seeds.split(",").flatMap((range) => {
    const [, from, to = from] =
      /^([1-9]\d*)(?:-(\d+))?$/.exec(range) ?? refuse("--seeds takes a list such as 1-20,35");
    return Array.from({ length: Number(to) - Number(from) + 1 }, (_, at) => Number(from) + at);
  });
  const chosen = Array.from(new Set(seeds), (seed) => scheduleOf(seed, kinds)).filter(
    ({ events }) => events.length > 0,
  );
  return chosen.length > 0 ? chosen : refuse("these seeds have no such event");
}

function titleOf({ seed, tls }: Schedule): string {
  return `seed ${seed}${tls ? " with TLS" : ""}`;
}

function commandFor(some: readonly Schedule[], names: readonly string[]): string {
  const kinds = options.kinds === undefined ? "" : ` --kinds ${options.kinds}`;
  const flags = `--seeds ${some.map(({ seed }) => seed).join()}${kinds} --programs ${names.join()}`;
  return `make outages ARGS="${flags}${judgesTimes ? "" : " --no-times"}"`;
}

function jobOf(schedule: Schedule, name: string): Job {
  const program = resolve({ etcd, raftkv: EXECUTABLE }[name] ?? name);
  const earlierProgram = name === "etcd" ? program : lastRelease;
  return { schedule, program, earlierProgram, etcdutl, patienceMs: judgesTimes ? 30_000 : 60_000 };
}

async function runMissingJobs(): Promise<void> {
  // The programs alternate, so that they meet the same load on the machine.
  const all = schedules.flatMap((schedule) => programs.map((name) => ({ name, job: jobOf(schedule, name) })));
  const missing = all.filter(({ job }) => results.of(job) === undefined);
  print(`${missing.length} of ${all.length} runs are to do, with their logs in ${logs}`);
  if (missing.length === 0) return;
  const queue = missing.values();
  const fromMs = performance.now();
  const idleBeforeMs = idleMs();
  await Promise.all(
    Array.from({ length: Math.min(Number(options.parallel), missing.length) }, async (_, lane) => {
      await Bun.sleep(lane * STAGGER_MS);
      for (const { name, job } of queue) await runAndPrint(name, job);
    }),
  );
  const elapsedMs = performance.now() - fromMs;
  const busy = Math.round(100 * (1 - (idleMs() - idleBeforeMs) / elapsedMs / cpus().length));
  print(
    `\nThe runs took ${Math.round(elapsedMs / 1000)} s, and the machine's ${cpus().length} cores were ${busy} % busy.`,
  );
}

function idleMs(): number {
  return sum(cpus().map(({ times }) => times.idle));
}

async function runAndPrint(name: string, job: Job): Promise<void> {
  const { schedule } = job;
  const directory = join(logs, `${schedule.seed}-${basename(name)}`);
  try {
    const outcomes = await runJob(job, directory);
    results.add(job, outcomes);
    const events = schedule.events.map(describeEvent);
    for (const [at, outcome] of outcomes.entries())
      print(`${titleOf(schedule)}, ${name}, ${events[at]}: ${describeOutcome(outcome)}`);
    if (outcomes.some(({ stuck, lostWrites }) => stuck !== null || lostWrites !== 0)) kept.add(directory);
  } catch (error) {
    kept.add(directory);
    print(`${titleOf(schedule)}, ${name}, FAILED to run: ${String(error)}`);
  }
}

/** Returns nothing unless every program has run the schedule. */
function rowsOf(schedule: Schedule): readonly Row[] {
  return schedule.events.flatMap((event, at) => {
    const entries = programs.flatMap((name) => {
      const outcome = results.of(jobOf(schedule, name))?.[at];
      return outcome === undefined ? [] : [[name, outcome] as const];
    });
    return entries.length === programs.length ? [{ schedule, event, outcomes: new Map(entries) }] : [];
  });
}

function judge(program: string): void {
  if (rows.length === 0) return;
  const pairs = rows.map((row) => ({
    schedule: row.schedule,
    event: row.event,
    etcd: outcomeOn("etcd", row),
    ours: outcomeOn(program, row),
  }));
  for (const pair of pairs.filter((each) => isSuspect(each, judgesTimes))) {
    print(
      `\n${titleOf(pair.schedule)}, ${describeEvent(pair.event)}: ${commandFor([pair.schedule], ["etcd", program])}`,
    );
    for (const [name, outcome] of Object.entries({ etcd: pair.etcd, [program]: pair.ours })) {
      print(`  ${name}: ${describeOutcome(outcome)}; ${outcome.logs}`);
      kept.add(dirname(outcome.logs));
    }
  }
  print("");
  for (const { text, isMet } of [...safetyGoals(pairs), ...(judgesTimes ? timeGoals(pairs) : [])]) {
    print(`${isMet ? "met:   " : "MISSED:"} ${program} ${text}`);
    if (!isMet) process.exitCode = 1;
  }
}

function removeLogs(): void {
  if (options["keep-logs"]) return;
  for (const name of readdirSync(logs))
    if (!kept.has(join(logs, name))) rmSync(join(logs, name), { recursive: true });
  if (readdirSync(logs).length === 0) rmSync(logs, { recursive: true });
}
