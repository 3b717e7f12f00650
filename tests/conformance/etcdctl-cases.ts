/** What users do with etcdctl, and what it must print. */
import { waitFor } from "../harness/waiting.ts";

/**
 * The arguments, what is printed, and the input. Names in braces stand for what groups of those names have matched before:
 * { key: "{lease}" }.
 */
type Step = readonly [args: string, output: string | RegExp, input?: string];

const TRANSACTION = `value("txn/a") = "1"
version("txn/missing") = "0"

put txn/b found
get txn/ --prefix

get txn/a

`;

const STEPS: Readonly<Record<string, readonly Step[]>> = {
  "put, get and del": [
    ["put kv/a 1", "OK"],
    ["put kv/b 2", "OK"],
    ["put kv/a 3 --prev-kv", "OK\nkv/a\n1"],
    ["put kv/a --ignore-value", "OK"],
    ["get kv/ --prefix --order=DESCEND", "kv/b\n2\nkv/a\n3"],
    ["get kv/ --prefix --sort-by=CREATE --limit=1 --print-value-only", "3"],
    ["get kv/a --write-out=fields", /"CreateRevision" : (?<revision>\d+)\n/],
    ["get kv/a --rev={revision}", "kv/a\n1"],
    ["get kv/ --prefix --count-only --write-out=fields", /"Count" : 2$/],
    ["del kv/ --prefix --prev-kv", "2\nkv/a\n3\nkv/b\n2"],
    ["get kv/ --prefix", ""],
  ],
  txn: [
    ["put txn/a 1", "OK"],
    ["txn", "SUCCESS\n\nOK\n\ntxn/a\n1\ntxn/b\nfound", TRANSACTION],
    ["put txn/a 2", "OK"],
    ["txn", "FAILURE\n\ntxn/a\n2", TRANSACTION],
  ],
  lease: [
    ["lease grant 600", /^lease (?<lease>[0-9a-f]{16}) granted with TTL\(600s\)$/],
    ["put lease/a 1 --lease={lease}", "OK"],
    [
      "lease timetolive {lease} --keys",
      /granted with TTL\(600s\), remaining\(\d+s\), attached keys\(\[lease\/a\]\)$/,
    ],
    ["lease keep-alive --once {lease}", /keepalived with TTL\(600\)$/],
    ["lease list", /\n{lease}/],
    ["lease revoke {lease}", /revoked$/],
    ["get lease/a", ""],
    ["lease timetolive {lease}", /already expired$/],
  ],
  "lock with a command": [["lock lock/a echo locked", "locked"]],
  compaction: [
    ["put compaction/a 1", "OK"],
    ["put compaction/a 2", "OK"],
    ["get compaction/a --write-out=fields", /"ModRevision" : (?<revision>\d+)\n/],
    ["compaction {revision}", /^compacted revision \d+$/],
    ["get compaction/a --rev={revision}", "compaction/a\n2"],
    ["compaction {revision}", /required revision has been compacted$/],
    ["get compaction/a --rev=1", /required revision has been compacted$/],
  ],
  "member list": [
    ["member list", /^(?:[0-9a-f]{16}, started, server-[012], http:\S+, http:\S+, false\n?){3}$/],
  ],
  // The frontend adds its own URL to those of the three members.
  "endpoint status": [["endpoint status --cluster", /^(http:\S+, [0-9a-f]{16}, 3\.7\.0, .*\n?){4}$/]],
  "endpoint health": [["endpoint health --cluster", /^(http:\S+ is healthy: .*\n?){4}$/]],
  "users and roles": [
    ["user add root:secret", "User root created"],
    ["user grant-role root root", "Role root is granted to user root"],
    ["auth enable", "Authentication Enabled"],
    ["put auth/a 1", /user name is empty$/],
    ["put auth/a 1 --user root:secret", "OK"],
    ["role add reader --user root:secret", "Role reader created"],
    ["role grant-permission reader read auth/ --prefix --user root:secret", "Role reader updated"],
    ["user add alice:hers --user root:secret", "User alice created"],
    ["user grant-role alice reader --user root:secret", "Role reader is granted to user alice"],
    ["get auth/a --user alice:hers", "auth/a\n1"],
    ["put auth/a 2 --user alice:hers", /permission denied$/],
    ["get auth/a --user alice:secret", /authentication failed, invalid user ID or password$/],
    ["auth disable --user root:secret", "Authentication Disabled"],
  ],
  // It may call a busy machine too slow.
  "check perf": [["check perf", /^\w+: Throughput .* writes\/s\n/]],
};

/** Runs etcdctl, and returns what it prints. */
export class Etcdctl {
  readonly #command: readonly string[];

  constructor(program: string, address: string) {
    this.#command = [program, "--endpoints", address];
  }

  cases(): Readonly<Record<string, () => Promise<void>>> {
    const steps = Object.entries(STEPS).map(([name, each]) => [name, () => this.#runAll(each)] as const);
    return {
      ...Object.fromEntries(steps),
      watch: () => this.#watch(),
      "a lock that is held": () => this.#lock(),
      elect: () => this.#elect(),
    };
  }

  async #runAll(steps: readonly Step[]): Promise<void> {
    const known: Record<string, string> = {};
    const filled = (text: string): string =>
      text.replaceAll(/\{([a-z]+)\}/g, (_, name: string) => known[name] ?? "");
    for (const [args, output, input = ""] of steps) {
      const printed = await this.#run(filled(args), input);
      const pattern = typeof output === "string" ? null : new RegExp(filled(output.source), output.flags);
      const found = pattern?.exec(printed) ?? null;
      if (pattern === null ? printed !== output : found === null) {
        throw new Error(`etcdctl ${filled(args)} prints ${JSON.stringify(printed)} instead of ${output}`);
      }
      Object.assign(known, found?.groups);
    }
  }

  async #run(args: string, input = ""): Promise<string> {
    const child = this.#start(args, input);
    const [stdout, stderr] = await Promise.all([child.stdout.text(), child.stderr.text()]);
    // Before an error, there are lines of the log on stderr, or a progress bar.
    return (stdout || stderr.replaceAll(/^\{.*\}\n/gm, "")).trim();
  }

  #start(args: string, input = ""): Bun.Subprocess<Blob, "pipe", "pipe"> {
    return Bun.spawn([...this.#command, ...args.split(" ")], {
      stdin: new Blob([input]),
      stdout: "pipe",
      stderr: "pipe",
    });
  }

  /** Starts a command that does not end by itself. Waits until it has printed the text, runs `then`, and interrupts it. */
  async #during(args: string, text: string, then: () => Promise<void> = async () => {}): Promise<void> {
    const child = this.#start(args);
    let printed = "";
    const reading = (async () => {
      for await (const bytes of child.stdout) printed += Buffer.from(bytes).toString();
    })();
    try {
      await waitFor(`etcdctl ${args} prints ${JSON.stringify(text)}`, () => printed.includes(text));
      await then();
    } finally {
      child.kill("SIGINT");
      await Promise.all([child.exited, reading]);
    }
  }

  async #watch(): Promise<void> {
    await this.#run("put watch/a 1");
    const fields = await this.#run("get watch/a --write-out=fields");
    const revision = /"ModRevision" : (\d+)/.exec(fields)?.[1] ?? "";
    await this.#run("put watch/b 2");
    await this.#run("del watch/a");
    const events = "PUT\nwatch/a\n1\nPUT\nwatch/b\n2\nDELETE\nwatch/a\n\n";
    await this.#during(`watch watch/ --prefix --rev=${revision}`, events);
  }

  async #lock(): Promise<void> {
    let next: Promise<string> | null = null;
    await this.#during("lock lock/b", "lock/b/", async () => {
      next = this.#run("lock lock/b echo mine");
    });
    const printed = await next;
    if (printed !== "mine") throw new Error(`the next client prints ${printed}`);
  }

  async #elect(): Promise<void> {
    await this.#during("elect election/a me", "\nme\n", () => {
      return this.#during("elect --listen election/a", "\nme\n");
    });
  }
}
