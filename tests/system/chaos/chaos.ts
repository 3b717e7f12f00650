/**
 * Runs clusters of real processes under faults of every kind, and checks the history of their clients:
 *
 *   bun tests/system/chaos/chaos.ts [--runs N] [--minutes N | --seconds N] [--seed N]       or `make chaos ARGS="…"`
 *
 * It needs Go for the judge. The default is six runs of ten minutes, or one run if a length is given.
 * --patient is for a busy machine: members get longer election timeouts, and a recovery may take more than 5 s.
 *
 * Where it may, it runs in a network namespace of its own, and adds narrow and one-way links (packet-faults.ts).
 *
 * Run i uses the given seed plus i. The seed decides which faults occur, but not how the processes are scheduled, so a
 * failure may not appear again.
 *
 * Three clients of etcd's API stay with each member, and send puts, deletes, ranges and transactions over several keys.
 * Porcupine judges them (judge/). Its model has revisions, and accepts a write only if the watches saw exactly its
 * events. A call that timed out may take effect at any later time, or never; a refused call must have no effect. Every
 * response header must name the member that was called, and the watches at all members must agree. Failed calls at
 * surviving members are counted, but not judged, because a member that is cut off has to fail them. A failed run keeps
 * its history and Porcupine's picture of it. Before each campaign, the judge must reject the deliberately wrong
 * histories of `judge_test.go`.
 *
 * Other clients call the original API at the frontend and the members. chaos.test.ts has only these, and needs no Go.
 *
 * The kernel narrows the links of a member to 1 to 4 Mbit/s, blocks its port for other members, or drops its packets in
 * one direction. Without the tools or the right for that, the run says that it skips these faults. A new fault is an
 * entry in faults.ts and a card in plan.ts.
 */
import { PATIENT } from "../../harness/settings.ts";
import { print, refuse } from "../../harness/driver.ts";
import { buildJudge } from "./etcd-history.ts";
import type { EtcdCounts } from "./etcd-load.ts";
import { PacketFaults } from "./packet-faults.ts";
import { chaosRun } from "./run.ts";
import { parseOptions } from "./options.ts";

/** A cluster that needs longer after a repair has a bug in its reconnects or elections. */
const MAX_RECOVERY_MS = 5000;

const { runs, seconds, firstSeed, isPatient } = parseOptions({ runs: 6, seconds: 600 });
if (Bun.which("go") === null) refuse("chaos runs need Go for their judge: https://go.dev/dl/");
// Before the namespace, in which Go could not download its modules.
await buildJudge();
const packets = await PacketFaults.inNamespace();
if (typeof packets === "string" && process.env["CI"])
  throw new Error(`CI must not skip narrow and one-way links: ${packets}`);
if (typeof packets === "string")
  print(
    `skipping narrow and one-way links, which need unshare, ip, tc, nft and the right to create namespaces: ${packets}`,
  );

const stop = new AbortController();
process.on("SIGTERM", () => stop.abort());
process.on("SIGINT", () => stop.abort());

let failed = 0;
for (let seed = firstSeed; seed < firstSeed + runs && !stop.signal.aborted; seed += 1) {
  const report = (line: string): void => print(`seed ${seed}, ${line}`);
  const result = await chaosRun({
    seed,
    minFaults: 0,
    minMs: seconds * 1000,
    ...(isPatient ? { settings: PATIENT } : { maxRecoveryMs: MAX_RECOVERY_MS }),
    callsEtcdApi: true,
    packets: typeof packets === "string" ? undefined : packets,
    report,
    stop: stop.signal,
  });
  const recoveryMs = Math.round(result.recoveryMs);
  const { errors, counts, faults, servers, directory } = result;
  const summary = `${servers} servers, ${faults} faults, ${counts.ok} operations, slowest recovery ${recoveryMs} ms`;
  print(`seed ${seed}: ${errors.length === 0 ? "ok" : "FAILED"}; ${summary}`);
  if (result.etcdCounts !== null) printEtcdCounts(result.etcdCounts);
  if (errors.length === 0) continue;
  failed += 1;
  for (const error of errors) print(`  ${error}`);
  print(`  logs and a list of the faults: ${directory}`);
  print(`  run it again: bun tests/system/chaos/chaos.ts --seconds ${seconds} --seed ${seed}`);
}
print(failed === 0 ? `chaos: all ${runs} runs ok` : `chaos: ${failed} of ${runs} runs FAILED`);
process.exit(failed === 0 ? 0 : 1);

/** Calls must fail at a member that is cut off from a majority, so their number is reported, and not judged. */
function printEtcdCounts({ ok, unknown, refused, failedAtSurvivors }: EtcdCounts): void {
  const total = [...failedAtSurvivors.values()].reduce((sum, count) => sum + count, 0);
  print(
    `  etcd's API: ${ok} answered, ${unknown} unknown, ${refused} refused; ${total} failed at surviving members`,
  );
  for (const [error, count] of failedAtSurvivors) print(`    ${count} times: ${error}`);
}
