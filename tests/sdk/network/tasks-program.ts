/** Does each task with a client of its own, and prints the outcomes. It never calls `process.exit`. */
import { connect, type Client, type ConnectOptions, type KvError } from "../../../src/sdk/index.ts";

export interface Task extends ConnectOptions {
  readonly action?: keyof typeof ACTIONS;
  /** Of the member to pause. */
  readonly pid?: number;
  readonly staysOpen?: boolean;
}

export interface Outcome {
  /** "ok", or the code and message of the error. */
  readonly result: string;
  readonly ms: number;
}

const LARGE = "v".repeat(1_000_000);

const ACTIONS = {
  put: (kv: Client) => kv.put("small", ""),
  putLarge: (kv: Client) => kv.put("large", LARGE),
  getLarge: (kv: Client) => kv.get("large"),
  async list(kv: Client) {
    let bytes = 0;
    for await (const { value } of kv.list({ prefix: "list/" })) bytes += value.length;
    if (bytes !== 16_000_000) throw new Error(`the list has ${bytes} bytes`);
  },
  pauseAndPut(kv: Client, pid: number) {
    process.kill(pid, "SIGSTOP");
    return Promise.all(Array.from({ length: 20 }, () => kv.put("large", LARGE, { timeoutMs: 1000 })));
  },
};

async function run({ action = "put", pid = NaN, staysOpen = false, ...options }: Task): Promise<Outcome> {
  const startMs = performance.now();
  const result = await connect(options)
    .then<unknown>((kv) => ACTIONS[action](kv, pid).finally(() => staysOpen || kv.close()))
    .then(
      () => "ok",
      ({ code, message }: KvError) => `${code}: ${message}`,
    );
  return { result, ms: Math.round(performance.now() - startMs) };
}

const outcomes: Outcome[] = [];
for (const task of JSON.parse(process.argv[2] ?? "")) outcomes.push(await run(task));
process.stdout.write(JSON.stringify(outcomes));
