/** Does each task with a client of its own, and prints the outcomes. It never calls `process.exit`. */
import { connect, type Client, type ConnectOptions, type KvError } from "../../../../src/client/sdk/index.ts";

export interface Task extends ConnectOptions {
  readonly action?: keyof typeof ACTIONS;
  /** Of the member to pause. */
  readonly pid?: number;
  readonly staysOpen?: boolean;
}

const LARGE = "v".repeat(1_000_000);

const ACTIONS = {
  put: (kv: Client) => kv.put("small", ""),
  putLarge: (kv: Client) => kv.put("large", LARGE),
  getLarge: (kv: Client) => kv.get("large"),
  pauseAndPut(kv: Client, pid: number) {
    process.kill(pid, "SIGSTOP");
    return Promise.all(Array.from({ length: 20 }, () => kv.put("large", LARGE, { timeoutMs: 1000 })));
  },
};

/** Resolves to "ok", or to the code and message of the error. */
function run({ action = "put", pid = NaN, staysOpen = false, ...options }: Task): Promise<string> {
  return connect(options)
    .then<unknown>((kv) => ACTIONS[action](kv, pid).finally(() => staysOpen || kv.close()))
    .then(
      () => "ok",
      ({ code, message }: KvError) => `${code}: ${message}`,
    );
}

const outcomes: string[] = [];
for (const task of JSON.parse(process.argv[2] ?? "")) outcomes.push(await run(task));
process.stdout.write(JSON.stringify(outcomes));
