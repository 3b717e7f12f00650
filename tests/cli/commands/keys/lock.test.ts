/** How `raftkv lock` runs and ends its command. */
import { expect } from "bun:test";
import { hostname } from "node:os";
import { listProcesses } from "../../../../src/cli/commands/keys/lock/process-table.ts";
import { EtcdClient } from "../../../../src/client/commands/etcd-client.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { PATIENT } from "../../../harness/settings.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../../long-hooks.ts";
import { longTest } from "../../../long-test.ts";
import { needs } from "../../../needs.ts";
import { runCommand } from "../../command-answer.ts";
import { isAlive } from "../../process-family.ts";
import { raftkv, spawnRaftkv } from "../../raftkv-process.ts";
import { raftkvAtTerminal } from "../../terminal-session.ts";

/** Starts a child, an orphan, a child without variables and an orphan in its own group, and prints all pids. */
const FAMILY = `
  echo $$
  sleep 600 & echo $!
  (sleep 600 & echo $!)
  env -i sleep 600 & echo $!
  (set -m; sleep 600 & echo $!)
  echo started; wait`;

let cluster: Deployment;

beforeLongTests(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend("--start", "1");
  await waitFor("the cluster serves", () => cluster.put("ready", "yes").then(() => true));
});

afterLongTests(() => cluster.close());

function lockArgs(name: string, ...flags: readonly string[]): readonly string[] {
  return ["lock", name, ...flags, "--address", cluster.frontendAddress, "--"];
}

async function queueLength(name: string): Promise<number> {
  const { stdout } = await raftkv(["list", `${name}/`, "--address", cluster.frontendAddress]);
  return stdout.split("\n").length - 1;
}

/** Runs a script under a lock, as a job with its own process group. Resolves when the script has printed "started". */
async function startJob(lock: readonly string[], script: string, wrapper: readonly string[] = []) {
  const job = Bun.spawn([...wrapper, EXECUTABLE, ...lock, "bash", "-c", `ulimit -c 0; ${script}`], {
    stdio: ["pipe", "pipe", "ignore"],
    cwd: cluster.directory,
    detached: true,
  });
  let output = "";
  void job.stdout.pipeTo(new WritableStream({ write: (chunk) => void (output += Buffer.from(chunk)) }));
  const untilPrinted = (text: string) => waitFor(`the script prints ${text}`, () => output.includes(text));
  await untilPrinted("started");
  const pids = new Set(output.match(/^\d+$/gm)?.map(Number));
  const running = (): readonly number[] => listProcesses().flatMap(({ pid }) => (pids.has(pid) ? pid : []));
  return { job, running, untilPrinted, output: () => output };
}

longTest.each<[string, NodeJS.Signals, 1 | -1]>([
  ["Ctrl-C", "SIGINT", -1],
  ["Ctrl-\\", "SIGQUIT", -1],
  ["SIGTERM to raftkv", "SIGTERM", 1],
])("after %s, no process of the command is left when the lock is released", async (_, signal, sign) => {
  const { job, running } = await startJob(lockArgs(signal), `trap 'exit 3' INT QUIT TERM; ${FAMILY}`);
  expect(running().length).toBe(5);
  process.kill(sign * job.pid, signal);
  expect([await job.exited, running()]).toEqual([3, []]);
});

longTest("Ctrl-C ends a script that runs the lock, unless the command handles it", async () => {
  const caller = ["bash", "-c", '"$@"; echo "the caller goes on after $?"', "bash"];
  const plain = await startJob(lockArgs("script"), "echo started; read", caller);
  process.kill(-plain.job.pid, "SIGINT");
  expect(await plain.job.exited).toBe(130);
  expect(await queueLength("script")).toBe(0);

  const handling = await startJob(lockArgs("script"), "trap 'exit 130' INT; echo started; read", caller);
  process.kill(-handling.job.pid, "SIGINT");
  await handling.untilPrinted("the caller goes on after 130");
});

longTest("Ctrl-C ends a script that waits for the lock", async () => {
  const holder = await startJob(lockArgs("queue"), "echo started; read");
  const script = ["bash", "-c", '"$@"; true', "bash", EXECUTABLE, ...lockArgs("queue"), "true"];
  const waiter = Bun.spawn(script, { detached: true });
  await waitFor("the second job waits", async () => (await queueLength("queue")) === 2);
  process.kill(-waiter.pid, "SIGINT");
  expect([await waiter.exited, await queueLength("queue")]).toEqual([130, 1]);
  await holder.job.stdin.end();
  await holder.job.exited;
});

longTest.each<[string, 1 | -1]>([
  ["the job", -1],
  ["raftkv alone", 1],
])("SIGKILL to %s ends all processes of the command, long before the lock is free", async (name, sign) => {
  const { job, running } = await startJob(lockArgs(name, "--ttl", "1h"), FAMILY);
  expect(running().length).toBe(5);
  process.kill(sign * job.pid, "SIGKILL");
  await waitFor("all processes have ended", () => running().length === 0);
});

longTest("the command is killed if raftkv is suspended for longer than the lease lasts", async () => {
  const { job, running } = await startJob(lockArgs("suspended", "--ttl", "3"), FAMILY);
  job.kill("SIGSTOP");
  await waitFor("all processes have ended", () => running().length === 0);
  job.kill("SIGCONT");
  expect(await job.exited).toBe(4);
});

longTest("a lost lock ends the command's descendants, but no other process of the job", async () => {
  const bystander = ["sh", "-c", '"$@"; echo "the caller goes on after $?"', "sh"];
  const { running, untilPrinted } = await startJob(lockArgs("lost"), `trap "" TERM; ${FAMILY}`, bystander);
  await runCommand(["delete", "lost/", "--prefix", "--address", cluster.frontendAddress]);
  await untilPrinted("the caller goes on after 4");
  await waitFor("all processes have ended", () => running().length === 0);
});

needs("Linux", process.platform === "linux").longTest(
  "an orphan without variables is reaped when it exits, and killed when the lock is lost",
  async () => {
    const script = "(env -i sleep 600 & echo $!); (env -i sleep 600 & echo $!); echo started; read";
    const { job, running } = await startJob(lockArgs("orphans"), script);
    const [first = NaN] = running();
    process.kill(first);
    await waitFor("no zombie is left", () => !isAlive(first));
    expect(running().length).toBe(1);
    await runCommand(["delete", "orphans/", "--prefix", "--address", cluster.frontendAddress]);
    expect(await job.exited).toBe(4);
    await waitFor("the other orphan has ended", () => running().length === 0);
  },
);

longTest("a process that a successful command leaves in the background keeps running", async () => {
  const { job, running } = await startJob(lockArgs("daemon"), "sleep 600 & echo $!; echo started; read");
  await job.stdin.end();
  await job.exited;
  await raftkv([...lockArgs("daemon"), "true"]);
  const left = running();
  for (const pid of left) process.kill(pid);
  expect(left.length).toBe(1);
});

longTest("the command gets each signal once, whether it is sent to raftkv or to the job", async () => {
  const traps = 'for s in HUP INT USR1; do trap "echo $s \\$((++n))" $s; done; trap "exit 0" TERM';
  const script = `${traps}; (trap "" HUP INT; exec sleep 600) & echo started; while :; do wait; done`;
  const { job, untilPrinted, output } = await startJob(lockArgs("signals"), script);
  const steps = [
    ["HUP", 1],
    ["HUP", 1],
    ["INT", -1],
    ["USR1", 1],
    ["HUP", -1],
    ["USR1", 1],
  ] as const;
  for (const [at, [name, sign]] of steps.entries()) {
    process.kill(sign * job.pid, `SIG${name}`);
    await untilPrinted(`${name} ${at + 1}`);
  }
  job.kill("SIGTERM");
  expect(await job.exited).toBe(0);
  expect(output()).toBe("started\nHUP 1\nHUP 2\nINT 3\nUSR1 4\nHUP 5\nUSR1 6\n");
});

longTest("under nohup, the command survives a hangup", async () => {
  const { job, untilPrinted } = await startJob(lockArgs("nohup"), "echo started; read; echo survived", [
    "nohup",
  ]);
  process.kill(-job.pid, "SIGHUP");
  await job.stdin.end();
  await untilPrinted("survived");
  expect(await job.exited).toBe(0);
});

longTest("the command can ask at the terminal", async () => {
  const script = 'printf "Password: " >/dev/tty; read word </dev/tty; echo "got $word"';
  const args = [...lockArgs("terminal"), "sh", "-c", script];
  expect(await raftkvAtTerminal(args, ["secret\n"], cluster.directory)).toEqual({
    exitCode: 0,
    shown: expect.stringContaining("got secret"),
  });
});

longTest("the command inherits the caller's descriptors", async () => {
  const program = ["bash", "-c", '"$@" <(echo text) 3>&1', "bash", EXECUTABLE];
  const args = [...lockArgs("descriptors"), "sh", "-c", 'cat "$0" >&3'];
  expect(await raftkv(args, { program })).toEqual({ exitCode: 0, stdout: "text\n", stderr: "" });
});

longTest("the command learns the lock's key and its create revision", async () => {
  const script = "echo $RAFTKV_LOCK_KEY $RAFTKV_LOCK_REV $ETCD_LOCK_KEY $ETCD_LOCK_REV started; read";
  const { job, output } = await startJob(lockArgs("fence"), script);
  using client = new EtcdClient(cluster.frontendAddress, 30_000);
  const { kvs } = await client.call("KV/Range", {
    key: Buffer.from("fence/"),
    range_end: Buffer.from("fence0"),
  });
  const pair = kvs.map((each) => `${each.key} ${each.create_revision}`).join();
  await job.stdin.end();
  await job.exited;
  expect(output()).toBe(`${pair} ${pair} started\n`);
});

longTest(
  "--wait skips the command while the lock is held, and runs it if the lock becomes free",
  async () => {
    const run = (wait: string) =>
      raftkv([...lockArgs("cron", "--wait", wait), "sh", "-c", "echo ran; exit 9"]);
    const ran = { exitCode: 9, stdout: "ran\n", stderr: "" };
    for (const wait of ["0", "1ms"]) expect(await run(wait)).toEqual(ran);
    const { job } = await startJob(lockArgs("cron"), "echo started; read");
    for (const wait of ["0", "200ms"]) {
      const stderr = expect.stringContaining(
        `the lock "cron" is held by "pid ${job.pid} on ${hostname()}": the command was not run\n`,
      );
      expect(await run(wait)).toEqual({ exitCode: 1, stdout: "", stderr });
      expect(await queueLength("cron")).toBe(1);
    }
    const patient = run("1h");
    await waitFor("the second job waits", async () => (await queueLength("cron")) === 2);
    await job.stdin.end();
    expect(await patient).toEqual({ ...ran, stderr: expect.stringMatching(/^(?:.*: waiting\n)?$/) });
  },
);

longTest("a waiting lock names the holder once, whose key has the usual name", async () => {
  const { job, output } = await startJob(lockArgs("named"), "echo $RAFTKV_LOCK_KEY started; read");
  const [key = ""] = output().split(" ");
  const value = `pid ${job.pid} on ${hostname()}`;
  expect([key, await cluster.get(key)]).toEqual([expect.stringMatching(/^named\/[\da-f]+$/), value]);
  const skipped = await raftkv([...lockArgs("named", "--wait", "0", "--json"), "true"]);
  expect(JSON.parse(skipped.stdout)).toEqual({
    ok: false,
    name: "named",
    acquired: false,
    holder: { key, value },
  });

  const waiter = spawnRaftkv([...lockArgs("named"), "echo", "ran"]);
  let said = "";
  const hasEnded = waiter.stderr.pipeTo(
    new WritableStream({ write: (chunk) => void (said += Buffer.from(chunk)) }),
  );
  await waitFor("the waiter prints a line", () => said !== "");
  await job.stdin.end();
  await hasEnded;
  expect([await waiter.stdout.text(), said]).toEqual([
    "ran\n",
    `the lock "named" is held by "${value}": waiting\n`,
  ]);
});

longTest.each<[string, Buffer, (key: string) => string]>([
  ["empty", Buffer.alloc(0), (key) => `the client with the key "${key}"`],
  ["codes", Buffer.from("a\u001B[2J\n\u009B\u202Eb"), () => String.raw`"a\u001b[2J\n\u009b\u202eb"`],
  ["binary", Buffer.of(0x61, 0xff, 0), () => '"a\uFFFD\\u0000"'],
  ["long", Buffer.alloc(100_000, "x"), () => `"${"x".repeat(200)}"...`],
])(
  "the text of another client that holds the lock is shown in one safe line: %s",
  async (name, value, shown) => {
    using client = new EtcdClient(cluster.frontendAddress, 30_000);
    const { ID: lease } = await client.call("Lease/LeaseGrant", { TTL: 600 });
    const key = `${name}/${BigInt(lease ?? 0).toString(16)}`;
    await client.call("KV/Put", { key: Buffer.from(key), value, lease });
    expect(await raftkv([...lockArgs(name, "--wait", "0"), "echo", "ran"])).toEqual({
      exitCode: 1,
      stdout: "",
      stderr: `the lock "${name}" is held by ${shown(key)}: the command was not run\n`,
    });
  },
);

longTest("--conflict-exit-code is the exit code only if the command is skipped", async () => {
  const run = async (code: string): Promise<number> =>
    (await raftkv([...lockArgs("code", "--wait", "0", "--conflict-exit-code", code), "sh", "-c", "exit 9"]))
      .exitCode;
  expect([await run("0"), await run("256"), await run("x")]).toEqual([9, 2, 2]);
  const { job } = await startJob(lockArgs("code"), "echo started; read");
  expect([await run("0"), await run("75")]).toEqual([0, 75]);
  await job.stdin.end();
  await job.exited;
});
