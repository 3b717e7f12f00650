import { EXECUTABLE } from "../harness/deployment.ts";

/** The parts of the result of `raftkv bench` that are used here. */
export interface BenchNumbers {
  /** Calls that succeeded. */
  readonly perSecond: number;
  readonly p99Ms: number;
  readonly errors: number;
  /** null: no server answered at the end. */
  readonly elections: number | null;
}

/** Runs `raftkv bench` with these options, by name, either for puts or for gets. Rejects when no call succeeded. */
export async function raftkvBench(options: Readonly<Record<string, string | number>>): Promise<BenchNumbers> {
  const args = Object.entries(options).flatMap(([name, value]) => [`--${name}`, String(value)]);
  const child = Bun.spawn([EXECUTABLE, "bench", "--json", ...args], {
    stdin: "ignore",
    stdout: "pipe",
    stderr: "inherit",
  });
  const text = await child.stdout.text();
  if ((await child.exited) !== 0) throw new Error(`raftkv bench failed: ${text}`);
  const { perSecond, puts, gets, errors, elections } = JSON.parse(text);
  const counts = Object.values(errors) as readonly { readonly count: number }[];
  return {
    perSecond,
    p99Ms: (puts ?? gets).p99 / 1000,
    errors: counts.reduce((sum, { count }) => sum + count, 0),
    elections,
  };
}
