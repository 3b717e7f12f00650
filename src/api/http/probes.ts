/** Serves /health, /livez and /readyz, with the same checks and messages as etcd. */
import { counter, gauge, type Metric } from "../../base/observability/metrics.ts";
import { isNotServing, type Problem, type ProblemKind } from "../../health/problems.ts";

/** The inputs to a process's health probes. An omitted check does not apply to that process. */
export interface HealthSource {
  /** Returns the problems that affect this process's clients. If `isUrgent` is true, slow checks may be skipped. */
  readonly problems: (isUrgent: boolean) => readonly Problem[] | Promise<readonly Problem[]>;
  /** Tries a linearizable read. Resolves to the error message, or to null on success. */
  readonly read?: () => Promise<string | null>;
  /** Returns whether the server has not caught up since its start. */
  readonly isCatchingUpAfterStart?: () => boolean;
  readonly isLearner?: () => boolean;
}

export type HealthEndpointHandler = (query: URLSearchParams) => Response | Promise<Response>;

/** Returns why the check fails; null if it passes. */
type HealthCheck = (kinds: ReadonlySet<ProblemKind>) => string | null | Promise<string | null>;

type ProblemTexts = readonly (readonly [ProblemKind, string])[];

const STALL_MESSAGES: ProblemTexts = [
  ["diskHangs", "a write to the disk hangs"],
  ["commitHangs", "no majority saves the writes"],
];

/** The etcd alarm that each kind of problem is reported as. A full disk counts as NOSPACE, as it does in the Alarm call. */
const ALARM_NAMES: ProblemTexts = [
  ["corrupt", "CORRUPT"],
  ["noSpace", "NOSPACE"],
  ["diskFull", "NOSPACE"],
  ["diskShort", "NOSPACE"],
];

function firstProblemText(texts: ProblemTexts, kinds: ReadonlySet<ProblemKind>): string | null {
  return texts.find(([kind]) => kinds.has(kind))?.[1] ?? null;
}

async function fetchProblemKinds(
  source: Pick<HealthSource, "problems">,
  isUrgent = false,
): Promise<ReadonlySet<ProblemKind>> {
  return new Set((await source.problems(isUrgent)).map(({ kind }) => kind));
}

/**
 * Resolves to whether a frontend reports SERVING in gRPC's health service. As in etcd, alarms are ignored, because
 * clients still need the frontend to disarm an alarm.
 */
export async function isServingAndHasLeader(source: Pick<HealthSource, "problems">): Promise<boolean> {
  const problems = await source.problems(false);
  return !isNotServing(problems) && problems.every(({ kind }) => kind !== "noLeader");
}

const STILL_A_STANDBY_MESSAGE = "this cluster has not taken over from its source";
const NOT_CAUGHT_UP_MESSAGE = "this member has not caught up since its start";

/** The names of two /readyz checks that etcd lacks. To match etcd's output, they are listed only when they fail. */
const STANDBY_CHECK_NAME = "standby";
const WRITE_CHECK_NAME = "write";

interface HealthCheckStats {
  readonly type: string;
  readonly name: string;
  /** The check's last result, or null if it has not run. */
  didLastRunPass: boolean | null;
  success: number;
  error: number;
}

/** Probe counters, shared by all ports of the process. */
const healthRequestCounts = { success: 0, failures: 0 };
const countsByHealthCheck = new Map<string, HealthCheckStats>();

/** Returns the probe handlers, keyed by HTTP path. */
export function healthEndpointHandlersByPath(
  source: HealthSource,
): ReadonlyMap<string, HealthEndpointHandler> {
  const { read, isCatchingUpAfterStart, isLearner } = source;
  const ready: Readonly<Record<string, HealthCheck>> = {
    data_corruption: (kinds) => (kinds.has("corrupt") ? "alarm activated: CORRUPT" : null),
    serializable_read: () => (isCatchingUpAfterStart?.() === true ? NOT_CAUGHT_UP_MESSAGE : null),
    linearizable_read: async (kinds) =>
      kinds.has("noLeader") ? "etcdserver: no leader" : ((await read?.()) ?? null),
    non_learner: () => (isLearner?.() === true ? "not supported for learner" : null),
    [STANDBY_CHECK_NAME]: (kinds) => (kinds.has("standby") ? STILL_A_STANDBY_MESSAGE : null),
    [WRITE_CHECK_NAME]: (kinds) =>
      firstProblemText([...STALL_MESSAGES, ["diskFull", "the disk is full"]], kinds),
  };
  return new Map([
    ["/health", (query) => serveHealthProbe(source, query)],
    // /livez passes whenever the process can answer. A failure would get the member restarted, which does not help if
    // it is only waiting for its cluster.
    ...healthEndpointHandlersOf("livez", { serializable_read: () => null }, { problems: () => [] }),
    ...healthEndpointHandlersOf("readyz", ready, source),
  ]);
}

function healthEndpointHandlersOf(
  type: string,
  checks: Readonly<Record<string, HealthCheck>>,
  source: HealthSource,
): (readonly [string, HealthEndpointHandler])[] {
  const all = Object.entries(checks);
  for (const [name] of all) getOrCreateHealthCheckStats(type, name);
  const included = (query: URLSearchParams) =>
    all.filter(([name]) => !query.getAll("exclude").includes(name));
  return [
    [`/${type}`, async (query) => runChecks(type, included(query), await fetchProblemKinds(source), query)],
    ...all.map((one): readonly [string, HealthEndpointHandler] => [
      `/${type}/${one[0]}`,
      async (query) => runChecks(type, [one], await fetchProblemKinds(source), query),
    ]),
  ];
}

async function runChecks(
  type: string,
  checks: readonly (readonly [string, HealthCheck])[],
  kinds: ReadonlySet<ProblemKind>,
  query: URLSearchParams,
): Promise<Response> {
  const failures = await Promise.all(checks.map(async ([, check]) => check(kinds)));
  const lines = checks.map(([name], at) => {
    const failure = failures[at] ?? null;
    recordCheckResult(type, name, failure === null);
    if (failure !== null) return `[-]${name} failed: ${failure}\n`;
    return name === WRITE_CHECK_NAME || name === STANDBY_CHECK_NAME ? "" : `[+]${name} ok\n`;
  });
  if (failures.some((failure) => failure !== null)) return plainTextResponse(`${lines.join("")}\n`, 503);
  return plainTextResponse(`${query.has("verbose") ? lines.join("") : ""}ok\n`);
}

async function serveHealthProbe(source: HealthSource, query: URLSearchParams): Promise<Response> {
  const reason = await unhealthyReason(source, query);
  healthRequestCounts[reason === "" ? "success" : "failures"] += 1;
  return Response.json({ health: String(reason === ""), reason }, { status: reason === "" ? 200 : 503 });
}

/** Resolves to the reason why /health fails, or to "" if the process is healthy. */
async function unhealthyReason(source: HealthSource, query: URLSearchParams): Promise<string> {
  const isSerializable = query.get("serializable") === "true";
  const kinds = await fetchProblemKinds(source, isSerializable);
  const included = ALARM_NAMES.filter(([, name]) => !query.getAll("exclude").includes(name));
  const alarm = firstProblemText(included, kinds);
  if (alarm !== null) return `ALARM ${alarm}`;
  // A serializable probe needs no leader: it passes if the process responds and has no alarm.
  if (isSerializable) return "";
  if (kinds.has("standby") && !query.getAll("exclude").includes(STANDBY_CHECK_NAME))
    return `STANDBY: ${STILL_A_STANDBY_MESSAGE}`;
  const stall = firstProblemText(STALL_MESSAGES, kinds);
  if (stall !== null) return `STALLED: ${stall}`;
  if (kinds.has("noLeader")) return "RAFT NO LEADER";
  if (source.isCatchingUpAfterStart?.() === true) return `BEHIND: ${NOT_CAUGHT_UP_MESSAGE}`;
  const failure = (await source.read?.()) ?? null;
  return failure === null ? "" : `RANGE ERROR:${failure}`;
}

export function plainTextResponse(
  text: string,
  status = 200,
  headers: Readonly<Record<string, string>> = {},
): Response {
  return new Response(text, {
    status,
    headers: { "content-type": "text/plain; charset=utf-8", "x-content-type-options": "nosniff", ...headers },
  });
}

/** Returns a check's counters, creating them if needed. Once created, they appear in /metrics. */
function getOrCreateHealthCheckStats(type: string, name: string): HealthCheckStats {
  return countsByHealthCheck.getOrInsert(`${type}/${name}`, {
    type,
    name,
    didLastRunPass: null,
    success: 0,
    error: 0,
  });
}

function recordCheckResult(type: string, name: string, isOk: boolean): void {
  const counts = getOrCreateHealthCheckStats(type, name);
  counts.didLastRunPass = isOk;
  counts[isOk ? "success" : "error"] += 1;
}

export function collectHealthProbeMetrics(): readonly Metric[] {
  const all = [...countsByHealthCheck.values()];
  return [
    counter(
      "etcd_server_health_success",
      "Requests for /health that succeeded.",
      healthRequestCounts.success,
    ),
    counter("etcd_server_health_failures", "Requests for /health that failed.", healthRequestCounts.failures),
    gauge(
      "etcd_server_healthcheck",
      "Whether a check passed the last time.",
      all
        .filter(({ didLastRunPass }) => didLastRunPass !== null)
        .map(({ type, name, didLastRunPass }) => [{ name, type }, Number(didLastRunPass)]),
    ),
    counter(
      "etcd_server_healthchecks_total",
      "Checks of /livez and /readyz.",
      all.flatMap((each) =>
        (["success", "error"] as const).map(
          (status) => [{ name: each.name, status, type: each.type }, each[status]] as const,
        ),
      ),
    ),
  ];
}
