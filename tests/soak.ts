/**
 * Runs all long tests, one after the other, also when one of them fails. `make soak` takes about two and a half hours on two cores.
 *
 *   bun tests/soak.ts [PART...]       only these parts, for example: bun tests/soak.ts torture chaos
 */
import { readFileSync } from "node:fs";
import { join } from "node:path";

const ROOT = join(import.meta.dir, "..");
const RAFTKV = "dist/raftkv";
const BUN = process.execPath;

interface Part {
  readonly what: string;
  /** On two cores. */
  readonly minutes: number;
  readonly command: readonly string[];
}

const PARTS: Readonly<Record<string, Part>> = {
  simulation: {
    what: "simulated clusters under faults",
    minutes: 30,
    command: [RAFTKV, "simulate", "--seeds", "10000", "--from", "random"],
  },
  determinism: {
    what: "simulated clusters run twice, with the same events",
    minutes: 5,
    command: [RAFTKV, "simulate", "--seeds", "500", "--from", "random", "--replay"],
  },
  mutants: {
    what: "planted bugs that the simulator must find",
    minutes: 20,
    command: [BUN, "tests/sim/mutant-campaign.ts", "--read-only"],
  },
  "crash-points": {
    what: "crashes of a server at every operation on its disk",
    minutes: 2,
    command: [
      "env",
      "SOAK=1",
      BUN,
      "test",
      "--timeout",
      "1800000",
      "tests/engine/storage/recovery/crash.test.ts",
    ],
  },
  properties: {
    what: "property tests with a new seed",
    minutes: 2,
    command: ["env", "TEST_SEED=random", BUN, "test", "--timeout", "1800000", ...testsWith('"fast-check"')],
  },
  torture: {
    what: "killed servers, damaged files, full disks and mistakes of operators",
    minutes: 40,
    command: [BUN, "tests/torture/torture.ts"],
  },
  samples: {
    what: "the tests that take too long for make test",
    minutes: 5,
    command: [
      "env",
      "RAFTKV_LONG_TESTS=1",
      BUN,
      "test",
      "--timeout",
      "1800000",
      ...testsWith("/long-test.ts"),
    ],
  },
  "archive-seeds": {
    what: "agents of a backup and members under faults, in virtual time",
    minutes: 2,
    command: [
      "env",
      "ARCHIVE_SEEDS=100",
      BUN,
      "test",
      "--timeout",
      "60000",
      "tests/backup/agent/seeded.test.ts",
    ],
  },
  archive: {
    what: "killed agents and members, a failing archive, and restores at random revisions",
    minutes: 4,
    command: [BUN, "tests/torture/archive.ts"],
  },
  chaos: {
    what: "real clusters under faults, with a checked history (needs Go)",
    minutes: 30,
    command: [BUN, "tests/chaos/chaos.ts", "--runs", "3"],
  },
  "narrow-links": {
    what: "large puts and a snapshot over 1 to 4 Mbit/s (needs unshare, ip and tc)",
    minutes: 2,
    command: [BUN, "tests/chaos/narrow-links.ts"],
  },
  differ: {
    what: "random calls with a new seed, compared with etcd (needs Go)",
    minutes: 20,
    command: [BUN, "tests/conformance/differ.ts", "-for", "20m"],
  },
};

const names = process.argv.length > 2 ? process.argv.slice(2) : Object.keys(PARTS);
const unknown = names.find((name) => !Object.hasOwn(PARTS, name));
if (unknown !== undefined) {
  print(`there is no part "${unknown}": choose from ${Object.keys(PARTS).join(", ")}`);
  process.exit(2);
}

const failed: string[] = [];
const fromMs = performance.now();
for (const [at, name] of names.entries()) {
  const { what, minutes, command } = PARTS[name] ?? { what: "", minutes: 0, command: [] };
  print(`\n[${at + 1}/${names.length}] ${name}: ${what}, about ${minutes} minutes`);
  const child = Bun.spawn([...command], { cwd: ROOT, stdin: "ignore", stdout: "inherit", stderr: "inherit" });
  if ((await child.exited) !== 0) failed.push(name);
}
const minutes = Math.round((performance.now() - fromMs) / 60_000);
print(
  failed.length === 0
    ? `\nsoak: all ${names.length} parts passed in ${minutes} minutes`
    : `\nsoak: FAILED in ${failed.join(", ")} after ${minutes} minutes`,
);
process.exit(failed.length === 0 ? 0 : 1);

function testsWith(text: string): readonly string[] {
  const files = [...new Bun.Glob("tests/**/*.test.ts").scanSync(ROOT)];
  return files.filter((file) => readFileSync(join(ROOT, file), "utf8").includes(text));
}

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}
