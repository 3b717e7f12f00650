/** What `make test-long` runs. tiers.test.ts fails for a test or a driver that no tier reaches. */
import { RARE_SEEDS } from "../../sim/rare-seeds.ts";
import { LONG_LABEL } from "./labels.ts";
import type { Part } from "./part.ts";
import { REPORTS } from "./summary.ts";
import type { Tool } from "./tools.ts";

export const LONG_REPORT = `${REPORTS}/long.xml`;

export const NETWORKS: readonly Tool[] = ["root", "ip", "nft"];

/** Returns a command for these seeds. It prints only the runs that fail. */
function simulate(seeds: readonly (number | string)[]): string {
  const run = 'text=$(dist/raftkv simulate --seed $0) || { printf "%s\\n" "$text"; exit 1; }';
  return `echo ${seeds.join(" ")} | nice -n 19 xargs -P $(nproc) -n 1 sh -c '${run}'`;
}

/** Every 32nd seed has the same kind of run. */
function seedsLike(first: number): readonly number[] {
  return Array.from({ length: 21 }, (_, at) => first + 32 * at);
}

export function overloadSmallMembers(flags: string): string {
  return `cd tests && go run ./system/memory -program "\${RAFTKV_EXECUTABLE:-../dist/raftkv}" ${flags}`;
}

const MEMORY_SAMPLE = [
  "rewrites@leader+lag",
  "large-reads@leader+large-writes@follower",
  "queued-reads@frontend+json-writes@follower",
  "frozen-watches@leader+frozen-json-watches@follower",
  "many-streams@leader+medium-writes@leader+backup-agent",
].join(",");

/** Each worker loads and compiles the sources only once. */
const RUN_LONG_TESTS = [
  "RAFTKV_LONG_TESTS=1 TEST_TIMEOUT_MS=600000 bun test --parallel=4 --no-isolate --dots",
  `--reporter=junit --reporter-outfile=${LONG_REPORT}`,
  `--test-name-pattern '${RegExp.escape(LONG_LABEL)}'`,
].join(" ");

/**
 * Together these parts load every test file, so that no long test can be left out. The browser's tests run apart, because Chromium
 * aborts its requests when another test adds a network interface.
 */
export const LONG_TESTS: readonly Part[] = [
  {
    name: "tests/browser",
    minutes: 6,
    command: `${RUN_LONG_TESTS} ./tests/web`,
    tools: ["chromium", "nginx"],
  },
  {
    name: "tests/main",
    minutes: 25,
    command: `${RUN_LONG_TESTS} --path-ignore-patterns '**/web/**'`,
    tools: [...NETWORKS, "go", "grpcurl", "helm", "nginx", "openssl", "prometheus", "promtool", "strace"],
  },
];

/** These run in virtual time, so they can run beside the other parts, on the CPU time that those leave. */
export const SIMULATIONS: readonly Part[] = [
  { name: "simulation/resizing", minutes: 1, command: simulate(seedsLike(114)) },
  { name: "simulation/standby", minutes: 2, command: simulate(seedsLike(118)) },
  { name: "simulation/rare", minutes: 7, command: simulate(Object.keys(RARE_SEEDS)) },
  // Last, because its workers have sessions of their own, and Linux weighs `nice` only within a session.
  {
    name: "simulation/all-kinds",
    minutes: 3,
    command: "nice -n 19 dist/raftkv simulate --seeds 32 --from 1",
  },
];

/**
 * All seeds are fixed here, so that a failure is caused by the commit. The parts that mostly wait come first, because only
 * they leave CPU time for the simulations.
 */
export const LONG_PARTS: readonly Part[] = [
  { name: "night", minutes: 1, command: "bun test ./tests/server/recording/night.alone.ts", tools: NETWORKS },
  {
    name: "chaos",
    minutes: 2,
    command:
      "bun tests/system/chaos/sdk.ts --seconds 30 --seed 1 && bun tests/system/chaos/chaos.ts --seconds 30 --seed 1 --patient",
    tools: [...NETWORKS, "go"],
  },
  {
    name: "outages",
    minutes: 1,
    command: "make outages ARGS='--seeds 6,17,23 --no-times --parallel 3'",
    tools: [...NETWORKS, "go", "strace"],
  },
  {
    name: "memory",
    minutes: 1,
    command: overloadSmallMembers(`-limit 64 -only ${MEMORY_SAMPLE}`),
    tools: ["root", "go"],
  },
  {
    name: "methods",
    minutes: 7,
    command: overloadSmallMembers("-limit 128 -methods . -round 1s"),
    tools: ["root", "go"],
  },
  { name: "upgrade", minutes: 1, command: "make upgrade" },
  ...LONG_TESTS,
  // npm can loop without end while the registry has only a part of a new release of a dependency.
  { name: "package", minutes: 4, command: "timeout --kill-after 5s 25m make npm" },
  ...SIMULATIONS,
];
