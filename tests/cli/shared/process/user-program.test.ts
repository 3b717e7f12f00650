/** A program that a command starts must not differ from one that the caller starts. */
import { expect } from "bun:test";
import { copyFileSync, readdirSync, readFileSync, readlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Deployment } from "../../../harness/deployment.ts";
import { builtWith, EXECUTABLE } from "../../../harness/programs.ts";
import { PATIENT } from "../../../harness/settings.ts";
import { CAN_MOUNT } from "../../../harness/small-disk.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../../long-hooks.ts";
import { longTest } from "../../../long-test.ts";
import { needs } from "../../../needs.ts";
import { raftkv } from "../../raftkv-process.ts";

const onLinux = needs("Linux", process.platform === "linux");
const withMounts = needs("the right to mount", CAN_MOUNT);

/** Prints its pid, and waits for input. It changes nothing about its process. */
const PROBE = "cat /proc/self/stat -";
const STATUS_FIELDS =
  /^(?:Umask|Uid|Gid|Groups|NSpgid|NSsid|Sig(?:Pnd|Blk|Ign|Cgt)|ShdPnd|Cap\w+|NoNewPrivs|Seccomp|THP_enabled|Cpus_allowed|Mems_allowed):/;

/** Each is a line of bash, which is followed by the command. */
const CALLERS = {
  "a plain caller": "exec",
  "bytes that are not UTF-8": String.raw`exec env $'LATIN=caf\xe9' $'caf\xe9=name' 'odd.name-1=a=b' EMPTY= $'LINES=a\nb'`,
  "an almost empty environment": 'exec env -i "RAFTKV_ADDRESS=$RAFTKV_ADDRESS" "VISUAL=$VISUAL"',
  "low limits": "ulimit -Sn 200; ulimit -Ss 4000; ulimit -St 9000; ulimit -Sf 90000; exec",
  "the usual limit on open files": "ulimit -Sn 1024; exec",
  "a low hard limit on open files": "ulimit -n 300; exec",
  "ignored and blocked signals":
    "exec env --ignore-signal=HUP,INT,QUIT,TERM,USR1,TSTP --block-signal=USR2,ALRM,CHLD",
  "more descriptors": "exec 3<. 4>>appended 9<>both 100</dev/null; exec",
  "another umask, directory and priority": String.raw`umask 027; mkdir -p $'d\xe9'; cd $'d\xe9'; exec nice -n 7`,
};

let cluster: Deployment;

beforeLongTests(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend("--start", "1");
  await waitFor("the cluster serves", () => cluster.put("ready", "yes").then(() => true));
});

afterLongTests(() => cluster.close());

function variables(more: Readonly<Record<string, string>> = {}): Record<string, string> {
  return { RAFTKV_ADDRESS: cluster.frontendAddress, RAFTKV: EXECUTABLE, VISUAL: PROBE, ...more };
}

/** Runs a script that starts `PROBE`, and resolves to all that Linux shows of the probe's process. */
async function observe(script: string, wrapper: readonly string[] = []) {
  await using caller = Bun.spawn([...wrapper, "bash", "--norc", "-c", script], {
    stdio: ["pipe", "pipe", "ignore"],
    cwd: cluster.directory,
    env: { ...process.env, ...variables() },
  });
  const { value = [] } = await caller.stdout.getReader().read();
  const pid = Number.parseInt(Buffer.from(value).toString());
  const read = (name: string): string => readFileSync(`/proc/${pid}/${name}`, "latin1");
  const link = (name: string): string => readlinkSync(`/proc/${pid}/${name}`, "latin1").replace(/\[\d+]/, "");
  const listDescriptors = (): readonly string[] => readdirSync(`/proc/${pid}/fd`);
  await waitFor("the probe has closed its file", () =>
    listDescriptors().every((fd) => !link(`fd/${fd}`).endsWith("/stat")),
  );
  const stat = read("stat").split(" ");
  const view = {
    arguments: read("cmdline").split("\0"),
    environment: read("environ")
      .split("\0")
      .filter((entry) => !/^(?:_=|(?:RAFTKV|ETCD)_LOCK_)/.test(entry)),
    limits: read("limits"),
    status: read("status")
      .split("\n")
      .filter((line) => STATUS_FIELDS.test(line)),
    descriptors: listDescriptors().map((fd) => [
      fd,
      link(`fd/${fd}`),
      /^flags:.*/m.exec(read(`fdinfo/${fd}`))?.[0],
    ]),
    places: ["cwd", "root", "exe"].map(link),
    terminal: stat[6],
    niceness: stat[18],
    schedulingPolicy: stat[40],
    others: ["personality", "oom_score_adj", "coredump_filter", "cgroup"].map(read),
  };
  process.kill(pid, "SIGKILL");
  await caller.exited;
  return view;
}

onLinux.longTest.each(Object.entries(CALLERS))(
  "with %s, a child sees the same process as without raftkv",
  async (_, caller) => {
    const command = String.raw`${PROBE} $'caf\xe9' $'caf\xe8' $'\xef\xbf\xbd' '' 'a b' -- --help`;
    const direct = await observe(`${caller} ${command}`);
    expect(direct.arguments).toContain("caf\u00E9");
    expect(await observe(`${caller} "$RAFTKV" lock same -- ${command}`)).toEqual(direct);
    expect(await observe(`${caller} "$RAFTKV" edit same`)).toEqual({
      ...direct,
      arguments: [...PROBE.split(" "), expect.stringMatching(/\/same$/), ""],
    });
  },
);

withMounts.longTest(
  "a child sees the same process if raftkv executes itself again for vm.overcommit_memory=2",
  async () => {
    const strict = "echo 2 >strict; mount --bind strict /proc/sys/vm/overcommit_memory";
    const caller = String.raw`${strict}; ulimit -Sn 200; exec 7<.; exec env --ignore-signal=HUP $'LATIN=caf\xe9'`;
    const command = String.raw`${PROBE} $'caf\xe9'`;
    expect(await observe(`${caller} "$RAFTKV" lock strict -- ${command}`, ["unshare", "--mount"])).toEqual(
      await observe(`${caller} ${command}`, ["unshare", "--mount"]),
    );
  },
);

onLinux.longTest("a member still raises its own limit on open files", async () => {
  await using other = await Deployment.create({ style: "etcd" });
  const { pid } = await other.start(0, {
    prefix: ["sh", "-c", 'ulimit -Sn 200; ulimit -Hn 900; exec "$@"', "sh"],
  });
  await other.leader(1);
  expect(readFileSync(`/proc/${pid}/limits`, "utf8")).toMatch(/Max open files +900 +900 /);
});

onLinux.longTest("the exit code arrives if the caller ignores SIGCHLD", async () => {
  const program = ["env", "--ignore-signal=CHLD", EXECUTABLE];
  const args = ["lock", "reaped", "--", "sh", "-c", "exit 9"];
  expect(await raftkv(args, { program, env: variables() })).toEqual({ exitCode: 9, stdout: "", stderr: "" });
});

longTest.each([
  ["exits", "#!/bin/sh\nexit 255", 0o755, 255, /^$/],
  ["is killed", "#!/bin/sh\nkill -TERM $$", 0o755, 143, /^$/],
  ["has no #! line", "exit 9", 0o755, 9, /^$/],
  ["is not executable", "#!/bin/sh\n", 0o644, 6, /cannot run ".*": permission denied/],
  [
    "lacks its interpreter",
    "#!/missing\n",
    0o755,
    6,
    /cannot run ".*": the program, or its interpreter, was not found/,
  ],
])("the result of lock for a script that %s", async (name, text, mode, exitCode, stderr) => {
  const script = join(cluster.directory, name);
  writeFileSync(script, text, { mode });
  expect(await raftkv(["lock", "script", "--wait", "0", "--", script], { env: variables() })).toEqual({
    exitCode,
    stdout: "",
    stderr: expect.stringMatching(stderr),
  });
});

/** This is also the way in which macOS starts a program. */
longTest(
  "where C cannot be called, lock passes descriptors on, and refuses an argument that it would change",
  async () => {
    const env = variables({ RAFTKV: builtWith("jit"), BUN_JSC_useJIT: "0" });
    const run = (argument: string) =>
      raftkv([`"$RAFTKV" lock portable -- sh -c 'echo "$0" >&7' ${argument} 7>&1`], {
        program: ["bash", "--norc", "-c"],
        env,
      });
    expect(await run("café")).toEqual({ exitCode: 0, stdout: "café\n", stderr: "" });
    expect(await run(String.raw`$'caf\xe9'`)).toEqual({
      exitCode: 2,
      stdout: "",
      stderr: expect.stringContaining("an argument must be UTF-8 text"),
    });
  },
);

/** Runs the rest of the command line as in a distroless image. */
const WITHOUT_SHELL = [
  "unshare",
  "--mount",
  "sh",
  "-c",
  'mount -t tmpfs none "$(dirname "$(realpath /bin/sh)")" && exec "$@"',
  "sh",
];

function copyOfProgram(name: string): string {
  const copy = join(cluster.directory, name);
  copyFileSync(Bun.which(name) ?? name, copy);
  return copy;
}

withMounts.longTest("lock and edit run a program in an image without a shell, also under nohup", async () => {
  const program = ["nohup", ...WITHOUT_SHELL, EXECUTABLE];
  const env = variables({ VISUAL: `${copyOfProgram("truncate")} --size=2` });
  const ran = await raftkv(["lock", "bare", "--", copyOfProgram("echo"), "ran"], { program, env });
  expect(ran).toEqual({ exitCode: 0, stdout: "ran\n", stderr: "" });
  await cluster.put("bare", "long");
  expect(await raftkv(["edit", "bare"], { program, env })).toMatchObject({ exitCode: 0 });
  expect(await cluster.get("bare")).toBe("lo");
});

withMounts.longTest("without a shell, the command of a lock gets each signal once", async () => {
  const script =
    'for s in INT QUIT USR1; do trap "echo $s \\$((++n))" $s; done; trap "exit 0" TERM; echo started; while :; do read -t 0.05; done';
  const job = Bun.spawn(
    [...WITHOUT_SHELL, EXECUTABLE, "lock", "relay", "--", copyOfProgram("bash"), "--norc", "-c", script],
    {
      stdio: ["pipe", "pipe", "inherit"],
      env: variables(),
      detached: true,
    },
  );
  let output = "";
  void job.stdout.pipeTo(new WritableStream({ write: (chunk) => void (output += Buffer.from(chunk)) }));
  await waitFor("the script has started", () => output !== "");
  // A signal to raftkv alone follows each one to the group, so that raftkv has a new witness for the next.
  const steps = [
    ["USR1", 1],
    ["INT", -1],
    ["USR1", 1],
    ["QUIT", -1],
    ["INT", 1],
    ["USR1", -1],
    ["INT", 1],
  ] as const;
  for (const [at, [name, sign]] of steps.entries()) {
    process.kill(sign * job.pid, `SIG${name}`);
    await waitFor(`the script gets ${name}`, () => output.includes(`${name} ${at + 1}`));
  }
  job.kill("SIGTERM");
  expect(await job.exited).toBe(0);
  expect(output).toBe(`started\n${steps.map(([name], at) => `${name} ${at + 1}\n`).join("")}`);
});

/** Like a key at the terminal, the editor sends the signal to the whole job. */
longTest.each([
  ["a program", "INT", "./editor"],
  ["a program with an argument", "INT", "./editor --wait"],
  ["a line of shell", "INT", "MODE=x './editor'"],
  ["a line of shell", "QUIT", "true && ./editor"],
])("edit writes the edit after %s has handled SIG%s", async (_, signal, VISUAL) => {
  const script = `#!/bin/sh\ntrap : ${signal}; kill -${signal} 0; for file; do :; done; echo new >"$file"`;
  writeFileSync(join(cluster.directory, "editor"), script, { mode: 0o755 });
  await cluster.put("handled", "old");
  const env = { ...process.env, ...variables({ VISUAL }) };
  const job = Bun.spawn([EXECUTABLE, "edit", "handled"], { cwd: cluster.directory, env, detached: true });
  expect([await job.exited, await cluster.get("handled")]).toEqual([0, "new"]);
});

longTest.each(["./dying", "'./dying'"])(
  "edit writes nothing after Ctrl-C has killed the editor %s",
  async (VISUAL) => {
    writeFileSync(join(cluster.directory, "dying"), '#!/bin/sh\necho half >"$1"; kill -INT 0', {
      mode: 0o755,
    });
    await cluster.put("killed", "old");
    const env = { ...process.env, ...variables({ VISUAL, TMPDIR: cluster.directory }) };
    const job = Bun.spawn([EXECUTABLE, "edit", "killed"], {
      cwd: cluster.directory,
      env,
      detached: true,
      stderr: "ignore",
    });
    expect([await job.exited, await cluster.get("killed")]).toEqual([6, "old"]);
  },
);
