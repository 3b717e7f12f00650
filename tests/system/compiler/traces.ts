/**
 * Uses the simulator to test a compiler. A seed decides every event of a run, so two builds of the same sources must give the same trace:
 *
 *   bun tests/system/compiler/traces.ts [--seeds N] [--from SEED] [--jobs N] COMPILER COMPILER
 *
 * Without --from, the first seed is random. Any 32 seeds in a row have all kinds of runs.
 *
 * `make soak` compares 64 new seeds, and sim/determinism.test.ts two fixed ones in CI. `make soak ARGS=compiler` has these parts:
 *
 * - `compiler/traces`: 1,000 new seeds give the same traces with `aot` and `jit`
 * - `compiler/hardened-seeds`: 96 new seeds give the same traces with `hardened` and `aot`
 * - `compiler/hardened-parsers`: the tests of HTTP/1, HTTP/2, HPACK, gzip and protobuf pass when they are compiled with
 *   all hardening
 * - `compiler/hardened-differ`: the hardened build answers random calls as etcd does
 *
 * The hardened build (`RAFTKV_COMPILER=hardened`) checks the compiler's assumptions while it runs, and aborts where one
 * is wrong. It is half as fast. The shipped build has only its checks of array bounds, which cost less than a tenth of
 * a member's CPU time.
 *
 * The tests in this folder try the executable's libraries, and a cluster of both kinds of build.
 */
import { availableParallelism } from "node:os";
import { parseArgs } from "node:util";
import { z } from "zod";
import { print } from "../../harness/driver.ts";
import { builtWith, COMPILERS } from "../../harness/programs.ts";
import { compareTraces } from "./compare-traces.ts";

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { seeds: { type: "string" }, from: { type: "string" }, jobs: { type: "string" } },
});
const positive = z.coerce.number().int().positive();
const [first, second] = z.tuple([z.enum(COMPILERS), z.enum(COMPILERS)]).parse(positionals);
const from = positive.parse(values.from ?? 1 + Math.floor(Math.random() * 2 ** 30));
const jobs = positive.parse(values.jobs ?? availableParallelism());
const seeds = Array.from({ length: positive.parse(values.seeds ?? 1000) }, (_, at) => from + at);

print(`${seeds.length} seeds from ${from}`);
const builds = [
  { name: first, executable: builtWith(first) },
  { name: second, executable: builtWith(second) },
] as const;
const { summary, passed } = await compareTraces(builds, { seeds, jobs, print });
print(summary);
if (!passed) process.exitCode = 1;
