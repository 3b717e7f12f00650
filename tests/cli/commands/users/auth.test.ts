import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { raftkv, type RunOptions } from "../../raftkv-process.ts";
import { raftkvAtTerminal } from "../../terminal-session.ts";
import { longTest } from "../../../long-test.ts";
import { Deployment } from "../../../harness/deployment.ts";

let at: Deployment;
let address: readonly string[];

beforeAll(async () => {
  at = await Deployment.create();
  await at.startFrontend();
  await at.startRaft(1);
  address = ["--address", at.frontendAddress];
});

afterAll(() => at.close());

/** Runs raftkv where it cannot read the secret of the cluster. Resolves to what it prints. */
async function run(line: string, env: RunOptions["env"] = {}): Promise<string> {
  const { stdout, stderr } = await raftkv([...line.split(" "), ...address], { env });
  return (stdout + stderr).trimEnd();
}

/** Runs raftkv in the directory of the cluster, where it can read the secret. */
async function runAsRoot(line: string): Promise<string> {
  const { stdout, stderr } = await raftkv([...line.split(" "), ...address], { cwd: at.directory });
  return (stdout + stderr).trimEnd();
}

/** Runs raftkv in the directory of the cluster, and types these answers. */
function atTerminal(line: string, answers: readonly string[]): ReturnType<typeof raftkvAtTerminal> {
  return raftkvAtTerminal([...line.split(" "), ...address], answers, at.directory);
}

async function passwordFile(name: string, password: string): Promise<string> {
  const path = join(at.directory, name);
  await Bun.write(path, `${password}\n`);
  return path;
}

/** Resolves to the samples of limits that the member shows to a caller without a login. */
async function limitMetrics(): Promise<readonly string[]> {
  const response = await fetch(`http://127.0.0.1:${at.basePort}/metrics`);
  return (await response.text()).split("\n").filter((line) => line.startsWith("raftkv_limit_"));
}

longTest("from no users to a cluster in which each user may do what its roles allow", async () => {
  const root = await passwordFile("root.password", "root's");
  const alice = await passwordFile("alice.password", "alice's");
  expect(await run("put config 1")).toBe("OK");
  expect(await run("auth status")).toBe("authentication is disabled");
  expect(await run("auth enable")).toEndWith(": root user does not exist");
  // A script may name a user before that is needed.
  expect(await run("get config --user root")).toBe("1");
  expect(await run("limit set --user batch --writes-per-second 5")).toEndWith(
    "authentication is disabled, so it holds only for clients whose certificate has this name",
  );
  expect(await limitMetrics()).toEqual([expect.stringContaining('name="batch"')]);

  const steps: readonly (readonly [line: string, output: string])[] = [
    [`user add root --new-password-file ${root}`, "created the user root"],
    ["user grant root root", "root has the role root now"],
    ["role add web", "created the role web"],
    [
      "role grant web readwrite services/web/ --prefix",
      "the role web may read and write all keys that begin with services/web/",
    ],
    ["role grant web read config", "the role web may read config"],
    [`user add alice --new-password-file ${alice}`, "created the user alice"],
    ["user grant alice web", "alice has the role web now"],
    ["auth enable", "authentication is enabled"],
  ];
  for (const [line, output] of steps) expect(await run(line)).toBe(output);

  const asAlice = { RAFTKV_PASSWORD: "alice's" };
  expect(await run("get config")).toEndWith(" needs a user: log in with --user NAME");
  expect(await run("get config --user alice", asAlice)).toBe("1");
  expect(await run(`get config --user alice --password-file ${alice}`)).toBe("1");
  expect(await atTerminal("get config --user alice", ["alicia\u007F\u007Fe's\r"])).toEqual({
    exitCode: 0,
    shown: "Password of alice: \n1\n",
  });
  expect(await run("--user alice:alice's get config")).toBe("1");
  // A name may have a colon.
  await runAsRoot(`user add alice:2 --allow-colon --new-password-file ${root}`);
  expect(await run(`user get alice:2 --json --user alice:2 --password-file ${root}`)).toContain('"roles":[]');
  expect((await atTerminal("user get alice:2 --user alice:2", ["root's\r"])).exitCode).toBe(0);
  await runAsRoot("user delete alice:2");
  expect(await run("put services/web/1 up --user alice", asAlice)).toBe("OK");
  expect(await run("put services/web/2 up --ttl 1h --user alice", asAlice)).toBe("OK");
  for (const [line, keys] of [
    ["put config 2", "the key config"],
    ["list other/", "all keys that begin with other/"],
    ["history other", "the key other"],
    ["watch other", "the key other"],
    ["lock other -- true", "all keys that begin with other/"],
  ]) {
    const { stderr } = await raftkv(["--user", "alice", ...address, ...`${line}`.split(" ")], {
      env: asAlice,
    });
    expect(stderr).toBe(`raftkv: permission denied for ${keys}: no role of the user alice permits this\n`);
  }
  expect(await run("user list --user alice", asAlice)).toContain("permission denied");
  expect(await run("get config --user alice", { RAFTKV_PASSWORD: "bob's" })).toBe(
    `raftkv: cannot log in: ${address[1]}: authentication failed, invalid user ID or password`,
  );
  expect(await run("start-server 0 --user alice", asAlice)).toContain("StartServer needs the user root: ");
  const asRoot = `--user root --password-file ${root}`;
  expect(await run(`start-server 0 ${asRoot}`)).toBe("server 0 is running");
  expect(await run(`export - ${asRoot}`)).toContain('{"key":"config","value":"1"}');
  expect(await run(`bench --duration 0.2 --warm-up 0 --keys 10 ${asRoot}`)).not.toContain(
    "PERMISSION_DENIED",
  );

  expect(await runAsRoot("get config")).toBe("1");
  expect(await runAsRoot("user list")).toBe("alice\nroot");
  expect(await runAsRoot("user list --json")).toBe('{"users":["alice","root"]}');
  expect(await runAsRoot("user get alice")).toBe("web");
  expect(await runAsRoot("user get alice --json")).toBe('{"name":"alice","roles":["web"]}');
});

longTest("with authentication, /metrics names no limited user or prefix", async () => {
  await runAsRoot("limit set /payroll/ --keys 5");
  expect((await limitMetrics()).toSorted()).toEqual([
    'raftkv_limit_reached_total{scope="prefix",measure="keys",dry_run="false"} 0',
    'raftkv_limit_reached_total{scope="user",measure="writesPerSecond",dry_run="false"} 0',
  ]);
});

longTest("the password of NAME:PASSWORD reaches no name, message or file", async () => {
  const file = await passwordFile("other.password", "other");
  await runAsRoot("user add dave --without-password");
  for (const line of [
    "user add erin:hunter2",
    "user add erin:hunter2 --without-password",
    `user add erin:hunter2 --new-password-file ${file}`,
    `user password dave:hunter2 --new-password-file ${file}`,
    "user get dave:hunter2",
    "user grant dave:hunter2 root",
    "user revoke dave:hunter2 root",
    "user delete dave:hunter2",
    "limit set --for-user dave:hunter2 --writes-per-second 1",
    "limit remove --for-user dave:hunter2",
    `get k --user dave:hunter2 --password-file ${file}`,
  ]) {
    expect(await runAsRoot(line)).toMatch(/^(?!.*hunter2)(raftkv: |no such key)/s);
  }
  expect((await raftkv(["cert", "client", "dave:hunter2"])).stderr).toContain("NAME has a colon");
  const found = await Bun.$`grep -rl hunter2 ${at.directory}`.nothrow().text();
  expect(found).toBe("");
  await runAsRoot("user delete dave");
});

longTest(
  "a user whose name has a colon is created with --allow-colon, and needs no flag afterwards",
  async () => {
    expect((await atTerminal("user add system:api --allow-colon", ["x\r", "x\r"])).exitCode).toBe(0);
    expect(await runAsRoot("user grant system:api root")).toBe("system:api has the role root now");
    expect(await runAsRoot("user delete system:api")).toBe("deleted the user system:api");
  },
);

longTest("role get lists the rights that were granted, and role revoke takes them", async () => {
  await runAsRoot("role add keys");
  const ranges = ["a --range-end c", "b", "d --prefix", "YQD/ --base64"];
  for (const range of ranges) await runAsRoot(`role grant keys read ${range}`);
  expect(await runAsRoot("role grant keys write --all")).toBe("the role keys may write all keys");
  expect(await runAsRoot("role get keys")).toBe(
    [
      "MAY    KEYS",
      "write  all keys",
      "read   all keys from a to the last one before c",
      'read   {"base64":"YQD/"}',
      "read   b",
      "read   all keys that begin with d",
    ].join("\n"),
  );
  for (const range of [...ranges.slice(1), " --prefix"]) {
    expect(await runAsRoot(`role revoke keys ${range}`)).toStartWith("the role keys has lost its right to ");
  }
  expect(JSON.parse(await runAsRoot("role get keys --json"))).toEqual({
    role: "keys",
    permissions: [{ access: "read", key: "a", rangeEnd: "c" }],
  });
  await runAsRoot("role delete keys");
  expect(await runAsRoot("role list")).not.toContain("keys");
});

test("a password is typed at the terminal, which does not show it", async () => {
  expect(await atTerminal("user add carol", ["söcretx\u007F\r", "söcret\r"])).toEqual({
    exitCode: 0,
    shown: "New password of carol: \nThe same again: \ncreated the user carol\n",
  });
  const different = await atTerminal("user password carol", ["one\r", "two\r"]);
  expect(different.shown).toContain("the two passwords differ: nothing was changed");
  const interrupted = await atTerminal("user password carol", ["söc\u0003"]);
  expect(interrupted).toEqual({ exitCode: 130, shown: "New password of carol: \n" });
});
