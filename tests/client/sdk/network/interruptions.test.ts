/**
 * Strikes every kind of call of the client at each message with an abort, `close()` or a dead member, and then looks
 * for sockets, timers, watchers and renewals. SEED=N chooses other timings.
 *
 * The other tests of this folder run the client on Node.js and Bun with narrow links and wrong certificates.
 */
import { expect } from "bun:test";
import { Deployment } from "../../../harness/deployment.ts";
import { longTest } from "../../../long-test.ts";
import type { Report } from "./interruptions-program.ts";
import { runProgram, RUNTIMES } from "./runtimes.ts";

const FIRST_SEED = Number(process.env["SEED"] ?? 0);

longTest.each(RUNTIMES.map((runtime, index) => [runtime, FIRST_SEED + index] as const))(
  "on %s, no abort, close() or dead member leaves a socket, timer, watcher or renewal (seed %d)",
  async (runtime, seed) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.start(0);
    const port = Number(cluster.clientAddress(0).split(":")[1]);
    const { cases, problems } = await runProgram<Report>(cluster, runtime, "interruptions", { port, seed });
    expect(problems).toEqual([]);
    expect(cases).toBeGreaterThan(800);
  },
  // The program computes for minutes, on its share of a busy machine. It reports a call that hangs by itself.
  1_800_000,
);
