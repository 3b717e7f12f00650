/** What `make soak` runs. tiers.test.ts fails for a test or a driver that no tier reaches. */
import type { Part } from "./part.ts";
import { NETWORKS, overloadSmallMembers } from "./parts.ts";
import type { Tool } from "./tools.ts";

const BUN_TEST = "RAFTKV_LONG_TESTS=1 TEST_TIMEOUT_MS=1800000 bun test";
const KUBERNETES: readonly Tool[] = [...NETWORKS, "go", "curl", "kube-apiserver", "kubectl"];

const testsWith = (pattern: string): string => `$(grep -rlE --include='*.test.ts' '${pattern}' tests)`;

const TORTURE = {
  "kill-all": { rounds: 24, minutes: 1 },
  damage: { rounds: 66, minutes: 1 },
  "bit-flips": { rounds: 66, minutes: 1 },
  "disk-full": { rounds: 8, minutes: 1 },
  "store-full": { rounds: 4, minutes: 2 },
  "crash-points": { rounds: 40, minutes: 1 },
  mistakes: { rounds: 30, minutes: 1 },
};

/** The check of a release. New seeds find the most faults, so they come first and get the most time. */
export const SOAK_PARTS: readonly Part[] = [
  { name: "simulation", minutes: 25, command: "dist/raftkv simulate --seeds 1000 --from random" },
  ...Object.entries(TORTURE).map(([name, { rounds, minutes }]): Part => ({
    name: `torture/${name}`,
    minutes,
    command: `bun tests/system/torture/torture.ts ${name} --rounds ${rounds}`,
    tools: ["root", "strace"],
  })),
  { name: "differ/calls", minutes: 5, command: "make differ ARGS='-for 5m'", tools: ["go"] },
  { name: "differ/standby", minutes: 3, command: "make differ ARGS='-follow -for 3m'", tools: ["go"] },
  ...[128, 256].map((limit): Part => ({
    name: `memory/${limit}`,
    minutes: 3,
    command: overloadSmallMembers(`-limit ${limit} -for 150s`),
    tools: ["root", "go"],
  })),
  { name: "chaos/client", minutes: 2, command: "bun tests/system/chaos/sdk.ts --minutes 2" },
  {
    name: "chaos/cluster",
    minutes: 4,
    command: "bun tests/system/chaos/chaos.ts --minutes 4",
    tools: [...NETWORKS, "go"],
  },
  {
    name: "outages",
    minutes: 4,
    command: "make outages ARGS='--seeds 1-14'",
    tools: [...NETWORKS, "go", "strace"],
  },
  {
    name: "fuzz/properties",
    minutes: 1,
    command: `TEST_SEED=random ${BUN_TEST} ${testsWith('"fast-check"')}`,
  },
  { name: "fuzz/http2-frames", minutes: 1, command: "bun tests/net/grpc/http2/fuzz.ts 4000000 $(date +%s)" },
  {
    name: "fuzz/archives",
    minutes: 1,
    command: `ARCHIVE_SEEDS=100 ${BUN_TEST} tests/backup/agent/seeded.test.ts`,
  },
  { name: "traces", minutes: 4, command: "bun tests/system/compiler/traces.ts --seeds 64 aot jit" },
];

const COMPATIBILITY: readonly Part[] = [
  { name: "release", minutes: 3, command: "make release" },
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

/** These run only by name, when their subject changes. tests/README.md says which. */
export const NAMED_PARTS: readonly Part[] = [
  ...COMPATIBILITY,
  ...COMPILER,
  ...SEARCHES,
  { name: "storage", minutes: 10, command: `SOAK=1 ${BUN_TEST} ${testsWith('"SOAK"')}` },
  { name: "archive", minutes: 4, command: "bun tests/system/torture/archive.ts" },
  {
    name: "playground",
    minutes: 5,
    command: `PLAYGROUND_HOURS=24 ${BUN_TEST} tests/web/playground.test.ts`,
    tools: ["chromium"],
  },
  { name: "narrow-links", minutes: 2, command: "bun tests/system/chaos/narrow-links.ts", tools: NETWORKS },
  {
    name: "planted-bugs",
    minutes: 20,
    command: `grep -rl ' name: "' tests/sim/mutants | xargs -P 2 -n 1 bun tests/sim/mutant-campaign.ts --read-only`,
  },
  { name: "mutants", minutes: 60, command: "make mutants" },
  { name: "determinism", minutes: 45, command: "dist/raftkv simulate --seeds 500 --from random --replay" },
];
