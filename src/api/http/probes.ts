/** Answers /health, /livez and /readyz with the checks and the texts of etcd. */
import { counter, family, type Metric } from "../../base/observability/metrics.ts";
import type { Stall } from "../../engine/node/node.ts";

/** What a process knows of its health. What is missing does not apply to it. */
export interface HealthSource {
  readonly hasLeader: () => boolean | Promise<boolean>;
  /** Resolves to why a linearizable read has failed; null if it has not. */
  readonly read?: () => Promise<string | null>;
  /** Returns whether the server has not caught up since its start. */
  readonly isBehind?: () => boolean;
  readonly isLearner?: () => boolean;
  /** Returns whether the alarm NOSPACE is active. */
  readonly isOutOfSpace?: () => boolean;
  /** Returns whether the alarm CORRUPT refuses writes. */
  readonly isCorrupt?: () => boolean;
  readonly stall?: () => Stall | null | Promise<Stall | null>;
}

export type Answer = (query: URLSearchParams) => Response | Promise<Response>;

/** Returns why the check fails; null if it passes. */
type Check = () => string | null | Promise<string | null>;

const STALLS: Readonly<Record<Stall, string>> = {
  disk: "a write to the disk hangs",
  commit: "no majority saves the writes",
};

const BEHIND = "this member has not caught up since its start";

/** etcd has no such check, so it is listed only when it fails. */
const WRITE = "write";

/** Of all ports of the process. */
const healthCounts = { success: 0, failures: 0 };
const checkCounts = new Map<
  string,
  { type: string; name: string; isOk: boolean; success: number; error: number }
>();

/** Returns the answers by their paths. */
export function probes(source: HealthSource): ReadonlyMap<string, Answer> {
  const { hasLeader, read, isBehind, isLearner, isCorrupt, stall } = source;
  const ready: Readonly<Record<string, Check>> = {
    data_corruption: () => (isCorrupt?.() === true ? "alarm activated: CORRUPT" : null),
    serializable_read: () => (isBehind?.() === true ? BEHIND : null),
    linearizable_read: async () =>
      (await hasLeader()) ? ((await read?.()) ?? null) : "etcdserver: no leader",
    non_learner: () => (isLearner?.() === true ? "not supported for learner" : null),
    async [WRITE]() {
      const stalled = await stall?.();
      return stalled ? STALLS[stalled] : null;
    },
  };
  return new Map([
    ["/health", (query) => health(source, query)],
    // A restart does not help a member that waits for its cluster, so it is alive.
    ...answersOf("livez", { serializable_read: () => null }),
    ...answersOf("readyz", ready),
  ]);
}

function answersOf(type: string, checks: Readonly<Record<string, Check>>): (readonly [string, Answer])[] {
  const all = Object.entries(checks);
  const included = (query: URLSearchParams) =>
    all.filter(([name]) => !query.getAll("exclude").includes(name));
  return [
    [`/${type}`, (query) => run(type, included(query), query)],
    ...all.map((one): readonly [string, Answer] => [
      `/${type}/${one[0]}`,
      (query) => run(type, [one], query),
    ]),
  ];
}

async function run(
  type: string,
  checks: readonly (readonly [string, Check])[],
  query: URLSearchParams,
): Promise<Response> {
  const failures = await Promise.all(checks.map(async ([, check]) => check()));
  const lines = checks.map(([name], at) => {
    const failure = failures[at] ?? null;
    count(type, name, failure === null);
    if (failure !== null) return `[-]${name} failed: ${failure}\n`;
    return name === WRITE ? "" : `[+]${name} ok\n`;
  });
  if (failures.some((failure) => failure !== null)) return plainText(`${lines.join("")}\n`, 503);
  return plainText(`${query.has("verbose") ? lines.join("") : ""}ok\n`);
}

async function health(source: HealthSource, query: URLSearchParams): Promise<Response> {
  const reason = await illness(source, query);
  healthCounts[reason === "" ? "success" : "failures"] += 1;
  return Response.json({ health: String(reason === ""), reason }, { status: reason === "" ? 200 : 503 });
}

/** Resolves to "" if there is none. */
async function illness(source: HealthSource, query: URLSearchParams): Promise<string> {
  const excluded = query.getAll("exclude");
  if (source.isCorrupt?.() === true && !excluded.includes("CORRUPT")) return "ALARM CORRUPT";
  if (source.isOutOfSpace?.() === true && !excluded.includes("NOSPACE")) return "ALARM NOSPACE";
  // The process only has to answer.
  if (query.get("serializable") === "true") return "";
  const [hasLeader, stalled] = await Promise.all([source.hasLeader(), source.stall?.()]);
  if (stalled) return `STALLED: ${STALLS[stalled]}`;
  if (!hasLeader) return "RAFT NO LEADER";
  if (source.isBehind?.() === true) return `BEHIND: ${BEHIND}`;
  const failure = (await source.read?.()) ?? null;
  return failure === null ? "" : `RANGE ERROR:${failure}`;
}

export function plainText(
  text: string,
  status = 200,
  headers: Readonly<Record<string, string>> = {},
): Response {
  return new Response(text, {
    status,
    headers: { "content-type": "text/plain; charset=utf-8", "x-content-type-options": "nosniff", ...headers },
  });
}

function count(type: string, name: string, isOk: boolean): void {
  const counts = checkCounts.getOrInsert(`${type}/${name}`, { type, name, isOk, success: 0, error: 0 });
  counts.isOk = isOk;
  counts[isOk ? "success" : "error"] += 1;
}

export function probeMetrics(): readonly Metric[] {
  const all = [...checkCounts.values()];
  return [
    counter("etcd_server_health_success", "Requests for /health that succeeded.", healthCounts.success),
    counter("etcd_server_health_failures", "Requests for /health that failed.", healthCounts.failures),
    family(
      "gauge",
      "etcd_server_healthcheck",
      "Whether a check passed the last time.",
      all.map(({ type, name, isOk }) => [{ name, type }, Number(isOk)]),
    ),
    family(
      "counter",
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
