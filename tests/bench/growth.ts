/**
 * Measures how throughput and latency change with the number of servers, keys and clients and with the size of values,
 * one at a time, and prints a Markdown table: `bun tests/bench/growth.ts`. `raftkv bench` calls the
 * servers directly. Each row has a new cluster. It takes about ten minutes.
 */
import { cpus } from "node:os";
import { Deployment } from "../harness/deployment.ts";
import { raftkvBench, type BenchNumbers } from "./raftkv-bench.ts";

/** One row of the table. */
interface Setting {
  readonly servers: number;
  readonly keys: number;
  readonly valueBytes: number;
  readonly clients: number;
}

const BASE: Setting = { servers: 3, keys: 10_000, valueBytes: 256, clients: 64 };
/** Few enough to fit in memory with the largest values. */
const KEYS_OF_MANY_SIZES = 1000;

const SETTINGS: readonly Setting[] = [
  ...[1, 3, 5, 7].map((servers) => setting({ servers })),
  ...[100, 10_000, 1_000_000].map((keys) => setting({ keys })),
  ...[16, 256, 4096, 65_536].map((valueBytes) => setting({ valueBytes, keys: KEYS_OF_MANY_SIZES })),
  ...[1, 16, 64, 256, 1000].map((clients) => setting({ clients })),
];

const SECONDS = 5;

function setting(parts: Partial<Setting>): Setting {
  return { ...BASE, ...parts };
}

async function measure(deployment: Deployment, how: Setting): Promise<readonly BenchNumbers[]> {
  await deployment.startRaft(how.servers);
  const addresses = Array.from({ length: how.servers }, (_, id) => deployment.server(id).address);
  const measured: BenchNumbers[] = [];
  for (const reads of [0, 1]) measured.push(await bench(reads, addresses, how));
  return measured;
}

function bench(
  reads: number,
  addresses: readonly string[],
  { keys, valueBytes, clients }: Setting,
): Promise<BenchNumbers> {
  const load = { reads, keys, "value-size": valueBytes, clients, duration: SECONDS };
  return raftkvBench({ servers: addresses.join(","), ...load });
}

/** Returns a row of a Markdown table. */
function row(cells: readonly (string | number)[]): string {
  return `| ${cells.join(" | ")} |`;
}

function cellsOf({ perSecond, p99Ms, errors, elections }: BenchNumbers): readonly string[] {
  const remarks = [
    ...(errors > 0 ? [`${errors} errors`] : []),
    ...(elections === 0 ? [] : [`${elections ?? "unknown"} elections`]),
  ];
  const remark = remarks.length === 0 ? "" : ` (${remarks.join(", ")})`;
  return [`${Math.round(perSecond).toLocaleString("en")} /s${remark}`, `${p99Ms.toFixed(1)} ms`];
}

const deployment = await Deployment.create();
try {
  await deployment.startFrontend();
  process.stdout.write(`${cpus().length} × ${cpus()[0]?.model.trim() ?? "unknown"}\n\n`);
  const headings = ["servers", "keys", "value bytes", "clients", "puts", "p99", "linearizable gets", "p99"];
  process.stdout.write(`${row(headings)}\n${row(headings.map(() => "---"))}\n`);
  for (const each of SETTINGS) {
    const { servers, keys, valueBytes, clients } = each;
    const measured = await measure(deployment, each);
    const counts = [servers, keys, valueBytes, clients].map((count) => count.toLocaleString("en"));
    process.stdout.write(`${row([...counts, ...measured.flatMap(cellsOf)])}\n`);
  }
} finally {
  await deployment.close();
}
