/** What `make test-long` and `make soak` run. tiers.test.ts fails for a test or a driver that no tier reaches. */
import { LONG_LABEL } from "./labels.ts";
import type { Part } from "./part.ts";
import { REPORTS } from "./summary.ts";
import type { Tool } from "./tools.ts";

export const LONG_REPORT = `${REPORTS}/long.xml`;

const BUN_TEST = "RAFTKV_LONG_TESTS=1 TEST_TIMEOUT_MS=1800000 bun test";
const NETWORKS: readonly Tool[] = ["root", "ip", "nft"];
const KUBERNETES: readonly Tool[] = [...NETWORKS, "go", "curl", "kube-apiserver", "kubectl"];

const testsWith = (pattern: string): string => `$(grep -rlE --include='*.test.ts' '${pattern}' tests)`;

/** Returns a command for `count` seeds with the same kind of run as `first`. It prints only the runs that fail. */
function simulateEvery32nd(first: number, count: number): string {
  const run = 'text=$(dist/raftkv simulate --seed $0) || { printf "%s\\n" "$text"; exit 1; }';
  return `seq ${first} 32 ${first + 32 * (count - 1)} | xargs -P $(nproc) -n 1 sh -c '${run}'`;
}

function overloadSmallMembers(flags: string): string {
  return `cd tests && go run ./system/memory -program "\${RAFTKV_EXECUTABLE:-../dist/raftkv}" ${flags}`;
}

const MEMORY_SAMPLE = [
  "rewrites@leader+lag",
  "large-reads@leader+large-writes@follower",
  "queued-reads@frontend+json-writes@follower",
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
    name: "tests/main",
    minutes: 15,
    command: `${RUN_LONG_TESTS} --path-ignore-patterns '**/web/**'`,
    tools: [...NETWORKS, "go", "helm", "openssl", "prometheus", "promtool", "strace"],
  },
  { name: "tests/browser", minutes: 3, command: `${RUN_LONG_TESTS} ./tests/web`, tools: ["chromium"] },
];

/** All seeds are fixed here, so that a failure is caused by the commit. */
export const LONG_PARTS: readonly Part[] = [
  ...LONG_TESTS,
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
    minutes: 3,
    command: overloadSmallMembers("-limit 128 -methods . -round 1s"),
    tools: ["root", "go"],
  },
  { name: "upgrade", minutes: 1, command: "make upgrade RELEASES=fe22a866" },
  // npm can loop without end while the registry has only a part of a new release of a dependency.
  { name: "package", minutes: 4, command: "timeout --kill-after 5s 25m make npm" },
  { name: "simulation/all-kinds", minutes: 4, command: "dist/raftkv simulate --seeds 100 --from 1" },
  { name: "simulation/resizing", minutes: 1, command: simulateEvery32nd(114, 21) },
  { name: "simulation/standby", minutes: 2, command: simulateEvery32nd(118, 21) },
  {
    name: "compiler",
    minutes: 1,
    command: "bun tests/system/compiler/traces.ts --from 9 --seeds 16 aot jit",
  },
];

const COMPATIBILITY: readonly Part[] = [
  { name: "release", minutes: 3, command: "make release" },
  { name: "upgrade", minutes: 5, command: "make upgrade" },
  { name: "kubernetes", minutes: 15, command: "make kubernetes", tools: NETWORKS },
  {
    name: "conformance/grpc",
    minutes: 3,
    command: "bun tests/net/grpc/interop/conformance.ts",
    tools: ["go"],
  },
  {
    name: "conformance/etcd",
    minutes: 20,
    command: "bun tests/conformance/etcd.ts",
    tools: ["go", "cargo", "mvn"],
  },
  { name: "conformance/s3", minutes: 2, command: "bun tests/conformance/s3.ts", tools: ["minio"] },
  {
    name: "conformance/kubeadm",
    minutes: 10,
    command: "bun tests/conformance/kubernetes.ts",
    tools: KUBERNETES,
  },
  {
    name: "conformance/takeover",
    minutes: 5,
    command: "bun tests/conformance/kubernetes-takeover.ts",
    tools: [...KUBERNETES, "haproxy"],
  },
  {
    name: "conformance/standby",
    minutes: 15,
    command: `RAFTKV_ALL_ETCDS=1 ${BUN_TEST} tests/standby/etcd`,
    tools: ["go"],
  },
  { name: "differ/calls", minutes: 20, command: "make differ ARGS='-for 20m'", tools: ["go"] },
  { name: "differ/standby", minutes: 10, command: "make differ ARGS='-follow -for 10m'", tools: ["go"] },
];

/** Bun calls its ahead-of-time compiler experimental. The hardened build aborts where an assumption of that compiler is wrong. */
const COMPILER: readonly Part[] = [
  {
    name: "compiler/traces",
    minutes: 100,
    command: "bun tests/system/compiler/traces.ts --seeds 1000 aot jit",
  },
  {
    name: "compiler/hardened-seeds",
    minutes: 5,
    command: "bun tests/system/compiler/traces.ts --seeds 96 hardened aot",
  },
  { name: "compiler/hardened-parsers", minutes: 1, command: "bun tests/system/compiler/parsers.ts" },
  {
    name: "compiler/hardened-differ",
    minutes: 6,
    command:
      "make dist/hardened/raftkv && RAFTKV_EXECUTABLE=$PWD/dist/hardened/raftkv make differ ARGS='-for 5m'",
    tools: ["go"],
  },
];

const TORTURE_MINUTES = {
  "kill-all": 25,
  damage: 15,
  "bit-flips": 15,
  "disk-full": 5,
  "store-full": 5,
  "crash-points": 5,
  mistakes: 20,
};

const REAL_FAULTS: readonly Part[] = [
  ...Object.entries(TORTURE_MINUTES).map(([name, minutes]): Part => ({
    name: `torture/${name}`,
    minutes,
    command: `bun tests/system/torture/torture.ts ${name}`,
    tools: ["root", "strace"],
  })),
  ...[64, 128, 256].map((limit): Part => ({
    name: `memory/${limit}`,
    minutes: 21,
    command: overloadSmallMembers(`-limit ${limit} -for 20m`),
    tools: ["root", "go"],
  })),
  {
    name: "memory/methods",
    minutes: 15,
    command: overloadSmallMembers("-limit 128 -methods . -round 10s"),
    tools: ["root", "go"],
  },
  { name: "archive", minutes: 4, command: "bun tests/system/torture/archive.ts" },
  { name: "chaos/client", minutes: 5, command: "bun tests/system/chaos/sdk.ts" },
  {
    name: "chaos/cluster",
    minutes: 30,
    command: "bun tests/system/chaos/chaos.ts --runs 3",
    tools: [...NETWORKS, "go"],
  },
  { name: "outages", minutes: 35, command: "make outages", tools: [...NETWORKS, "go", "strace"] },
  {
    name: "endurance",
    minutes: 60,
    command: "make scale ARGS='-program raftkv -only endurance'",
    tools: ["go"],
  },
  { name: "narrow-links", minutes: 2, command: "bun tests/system/chaos/narrow-links.ts", tools: NETWORKS },
];

/** These runs show that the programs work. Most are too short for figures. */
const BENCHMARKS: readonly Part[] = [
  {
    name: "benchmark/compare",
    minutes: 1,
    command: "make compare ARGS='-load 1s'",
    tools: ["go"],
  },
  {
    name: "benchmark/ceiling",
    minutes: 1,
    command: "make ceiling ARGS='--no-etcd --only put-4k'",
    tools: ["h2load"],
  },
  { name: "benchmark/cost", minutes: 3, command: "make cost", tools: ["go", "h2load", "perf"] },
  {
    name: "benchmark/light",
    minutes: 1,
    command: "python3 tests/bench/cost/light.py dist/raftkv --no-etcd --wait 0",
    tools: ["h2load"],
  },
  {
    name: "benchmark/scale",
    minutes: 3,
    command:
      "make scale ARGS='-report-only -keys 1000 -later 100 -only fill,restart,restore,follow-small,accounting-memory'",
    tools: ["go"],
  },
  {
    name: "benchmark/steady",
    minutes: 2,
    command:
      "make scale ARGS='-steady 5s -only empty,steady,steady-light,steady-slow-disk,steady-half-core,steady-rollout'",
    tools: ["root", "go", "strace"],
  },
  {
    name: "benchmark/small-memory",
    minutes: 3,
    command: "make scale ARGS='-program raftkv -only small-memory'",
    tools: ["root", "go"],
  },
  {
    name: "benchmark/sweep",
    minutes: 1,
    command: "make sweep ARGS='-report-only -cpu 1ms -only txn/puts'",
    tools: ["go"],
  },
  { name: "benchmark/client", minutes: 1, command: "bun tests/bench/sdk.ts 2" },
  { name: "benchmark/test-cluster", minutes: 1, command: "bun tests/bench/test-cluster.ts --report-only" },
  { name: "benchmark/grpc", minutes: 2, command: "bun tests/net/grpc/speed.ts", tools: ["go"] },
  {
    name: "benchmark/dashboard",
    minutes: 4,
    command: "RAFTKV_LONG_TESTS=1 bun test ./tests/web/dashboard.bench.ts",
    tools: ["chromium"],
  },
];

const RANDOM_INPUTS: readonly Part[] = [
  { name: "properties", minutes: 2, command: `TEST_SEED=random ${BUN_TEST} ${testsWith('"fast-check"')}` },
  { name: "storage", minutes: 10, command: `SOAK=1 ${BUN_TEST} ${testsWith('"SOAK"')}` },
  {
    name: "archive-seeds",
    minutes: 2,
    command: `ARCHIVE_SEEDS=100 ${BUN_TEST} tests/backup/agent/seeded.test.ts`,
  },
  { name: "http2-frames", minutes: 5, command: "bun tests/net/grpc/http2/fuzz.ts 10000000 $(date +%s)" },
  {
    name: "planted-bugs",
    minutes: 20,
    command: `grep -rl ' name: "' tests/sim/mutants | xargs -P 2 -n 1 bun tests/sim/mutant-campaign.ts --read-only`,
  },
  { name: "mutants", minutes: 60, command: "make mutants" },
  { name: "executed-lines", minutes: 60, command: "bun tests/sim/executed-lines.ts" },
  { name: "determinism", minutes: 45, command: "dist/raftkv simulate --seeds 500 --from random --replay" },
  // In ten parts, so that an interruption loses little.
  ...Array.from({ length: 10 }, (_, at) => ({
    name: `simulation/${at + 1}`,
    minutes: 45,
    command: "dist/raftkv simulate --seeds 1000 --from random",
  })),
];

const SEARCH = "bun tests/server/lifecycle/search/run.ts";

const SEARCHES: readonly Part[] = [
  { name: "search/five", minutes: 2, command: `${SEARCH} --members 5 --faults 1 --at-rest` },
  {
    name: "search/five-disks",
    minutes: 2,
    command: `${SEARCH} --members 5 --faults 3 --kinds lostDisk --at-rest`,
  },
  {
    name: "search/five-careful",
    minutes: 5,
    command: `${SEARCH} --members 5 --faults 3 --careful manual rejoinsIfListed automatic platform`,
  },
  { name: "search/two", minutes: 1, command: `${SEARCH} --faults 2 force platform` },
  { name: "search/three", minutes: 20, command: `${SEARCH} --faults 3 --at-rest` },
];

export const SOAK_PARTS: readonly Part[] = [
  ...COMPATIBILITY,
  ...COMPILER,
  ...REAL_FAULTS,
  ...BENCHMARKS,
  ...SEARCHES,
  ...RANDOM_INPUTS,
];
