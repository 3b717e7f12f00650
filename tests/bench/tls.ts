/**
 * Measures what TLS costs, in about a minute: `bun tests/bench/tls.ts [throughput] [connections]`. It needs Go. The exit code is 1 if
 * a number misses its goal.
 */
import { join } from "node:path";
import { $ } from "bun";
import { Deployment, PATIENT } from "../harness/deployment.ts";
import { SecureCluster } from "../harness/secure-cluster.ts";
import { prepare } from "../conformance/cases.ts";
import { percentile } from "./load.ts";
import { formatMs, NumberTable } from "./number-table.ts";
import { cpuSeconds } from "./process-usage.ts";
import { raftkvBench } from "./raftkv-bench.ts";

const ROUNDS = 3;
const CONNECTIONS_PER_SECOND = 1000;
const CONNECTION_SECONDS = 10;

async function callsPerSecond(at: Deployment, options: Parameters<typeof raftkvBench>[0]): Promise<number> {
  const servers = [0, 1, 2].map((id) => at.server(id).address).join(",");
  return (await raftkvBench({ servers, clients: 64, "warm-up": 1, duration: 2, ...options })).perSecond;
}

/** Measures both clusters in turn, because the speed of the machine changes over time. */
async function measureThroughput(secure: SecureCluster, table: NumberTable): Promise<void> {
  const plain = await Deployment.create(PATIENT);
  try {
    await plain.startFrontend();
    await plain.startRaft(3);
    for (const [reads, name] of ["puts", "linearizable gets"].entries()) {
      const runs = { secure: [] as number[], plain: [] as number[] };
      for (let round = 0; round < ROUNDS; round += 1) {
        runs.secure.push(await callsPerSecond(secure.deployment, { reads, tls: secure.pathOf("alice") }));
        runs.plain.push(await callsPerSecond(plain, { reads }));
      }
      const [withTls, without] = [percentile(runs.secure, 0.5), percentile(runs.plain, 0.5)];
      table.add({
        what: `${name} with TLS, relative to those without, 64 clients`,
        goal: "≥ 0.7",
        measured: `${(withTls / without).toFixed(2)} (${Math.round(withTls)} and ${Math.round(without)} /s)`,
        isMet: withTls / without >= 0.7,
      });
    }
  } finally {
    await plain.close();
  }
}

async function measureConnections(secure: SecureCluster, table: NumberTable): Promise<void> {
  const program = secure.pathOf("connections");
  await prepare("the client", [["go", "build", "-o", program, join(import.meta.dir, "connections/main.go")]]);
  const { id, pid, term } = await secure.leader();
  const before = cpuSeconds(pid);
  const load = $`${program} ${secure.addressOf(id)} ${CONNECTIONS_PER_SECOND} ${CONNECTION_SECONDS}`;
  const [perSecond = 0, failed] = (await load.cwd(secure.pathOf("alice")).text()).split(" ").map(Number);
  const cpuMs = (1000 * (cpuSeconds(pid) - before)) / (CONNECTIONS_PER_SECOND * CONNECTION_SECONDS);
  const elections = (await secure.leader()).term - term;
  table.add({
    what: `elections while the leader gets ${CONNECTIONS_PER_SECOND} TLS connections/s for ${CONNECTION_SECONDS} s`,
    goal: "0",
    measured: `${elections} (${perSecond} /s served, ${failed} failed, ${formatMs(cpuMs)} of CPU time each)`,
    isMet: elections === 0 && failed === 0,
  });
}

const chosen = process.argv.slice(2);
const table = new NumberTable();
const MEASUREMENTS = [
  { name: "throughput", settings: PATIENT, measure: measureThroughput },
  // With the default election timeout.
  { name: "connections", settings: "", measure: measureConnections },
];
for (const { name, settings, measure } of MEASUREMENTS) {
  if (chosen.length > 0 && !chosen.includes(name)) continue;
  const secure = await SecureCluster.start(settings);
  await measure(secure, table).finally(() => secure.close());
}
process.exit(table.isMet ? 0 : 1);
