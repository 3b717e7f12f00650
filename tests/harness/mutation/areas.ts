/** The parts of the source that can be mutated, and the test files that judge each. CI runs all of these files. */
import { readFileSync } from "node:fs";

/** All are patterns of paths. A scan finds nothing if its pattern has a slash within braces. */
interface Area {
  readonly sources: readonly string[];
  /** Of test files, from tests/ on and without ".test.ts". FOLDER stands for the source's folder in src/engine. */
  readonly tests: readonly string[];
}

/** A file belongs to the first area that has it. */
const AREAS: Readonly<Record<string, Area>> = {
  start: {
    sources: ["src/server/lifecycle/**/*.ts"],
    tests: ["server/lifecycle/**/*", "cli/etcd/check"],
  },
  rebuild: {
    sources: ["src/engine/storage/rebuild/*.ts", "src/engine/storage/log/end-mark.ts"],
    tests: [
      "engine/storage/{rebuild,recovery}/*",
      "engine/storage/log/end-mark",
      "server/lifecycle/steps/term-poll",
      "engine/storage/file-scrubber",
      "server/lifecycle/steps/{rebuilding,damaged-member}",
    ],
  },
  lineage: {
    sources: [
      "src/engine/kv/state/lineage.ts",
      "src/engine/node/checks/{history-guard,log-history}.ts",
      "src/backup/agent/continuation.ts",
      "src/standby/{continuation,ancestry-check,phase}.ts",
    ],
    tests: [
      "engine/kv/state/lineage",
      "engine/node/checks/*history*",
      "backup/agent/*",
      "standby/{continuation,ancestry-check,phase,agent,stories}",
    ],
  },
  archive: {
    sources: ["src/backup/{archive,maintenance,agent}/*.ts"],
    tests: [
      "backup/{archive,maintenance,agent}/*",
      "cli/commands/backup/archive-commands",
      "cli/commands/keys/undo-source",
      "server/lifecycle/steps/restoring",
    ],
  },
  sessions: {
    sources: [
      "src/client/core/{call,connection,endpoint,failure,login,classify,replacement,silence,write-ids}.ts",
      "src/client/sdk/{client,client-resources,lease,lock-queue,locks,registration,update-queues}.ts",
      "src/engine/kv/retries/*.ts",
    ],
    tests: [
      "client/core/*",
      "client/sdk/sessions/*",
      "client/sdk/{client,faults,lock-queue,users}",
      "engine/kv/retries/*",
      "engine/kv/state/kv-state-loader",
    ],
  },
  access: {
    sources: [
      "src/auth/{admit,guard,known-users,member-certificates,rights,stale-users,tokens}.ts",
      "src/engine/kv/auth/{auth-state,required-permissions,permission}.ts",
      "src/server/access/client-refusals.ts",
      "src/server/membership/users-watch.ts",
    ],
    tests: [
      "auth/*",
      "engine/kv/auth/*",
      "server/membership/old-cluster",
      "server/membership/users-watch",
      "standby/users",
    ],
  },
  takeover: {
    sources: ["src/standby/takeover/*.ts", "src/standby/users.ts"],
    tests: ["standby/takeover/*", "standby/{users,agent,stories}"],
  },
  raft: { sources: ["src/engine/raft/*.ts"], tests: ["engine/raft/*", "scenarios/*"] },
  engine: { sources: ["src/engine/**/*.ts"], tests: ["engine/FOLDER/**/*"] },
};

export const AREA_NAMES: readonly string[] = Object.keys(AREAS);

/** Tests that are exhaustive, run many seeds, or start processes. */
const SLOW =
  /\/(schedule|partition|bounded-disk|crash|seeded|stories|users-watch)\.test\.ts$|^tests\/(cli\/|client\/sdk\/[^/]+$)/;

export type TestKind = "quick tests" | "slow tests";

/** Returns the source files of an area. Throws if there is no such area. */
export function sourcesOf(name: string): readonly string[] {
  const area = AREAS[name];
  if (area === undefined) throw new Error(`there is no area "${name}": choose from ${AREA_NAMES.join(", ")}`);
  return area.sources.flatMap(filesOf).filter((source) => areaOf(source) === name);
}

export function areaOf(source: string): string | undefined {
  return AREA_NAMES.find((name) => AREAS[name]?.sources.some((each) => new Bun.Glob(each).match(source)));
}

/** Returns the test files that judge a source file. Throws if it has none at all: every mutant would seem to survive. */
export function testFilesOf(source: string, kind: TestKind): readonly string[] {
  const [, , folder = ""] = source.split("/");
  const patterns = AREAS[areaOf(source) ?? ""]?.tests ?? [];
  const files = patterns.flatMap((each) => filesOf(`tests/${each.replace("FOLDER", folder)}.test.ts`));
  if (files.length === 0) throw new Error(`no test judges ${source}`);
  if (kind === "quick tests") return files.filter((file) => !SLOW.test(file));
  return files.filter((file) => SLOW.test(file) || readFileSync(file, "utf8").includes("longTest"));
}

function filesOf(pattern: string): readonly string[] {
  return [...new Bun.Glob(pattern).scanSync()].toSorted();
}
