import { afterAll, beforeAll, expect, test } from "bun:test";
import { constants } from "node:fs";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { raftkvAtTerminal } from "../terminal-session.ts";
import { raftkv } from "../raftkv-process.ts";
import { longTest } from "../../long-test.ts";

const RAW = "a\u001B[31m\u009B\u202E\rz";
const ESCAPED = String.raw`a\u001b[31m\u009b\u202e\rz`;

let cluster: Deployment;

beforeAll(async () => {
  cluster = await Deployment.create();
  await cluster.startFrontend();
  await cluster.startRaft(1);
  await cluster.put("key", RAW);
});

afterAll(() => cluster.close());

async function piped(...args: readonly string[]): Promise<string> {
  const { stdout, stderr } = await cluster.run(...args);
  return stdout + stderr;
}

async function shown(...args: readonly string[]): Promise<string> {
  const session = await raftkvAtTerminal(
    [...args, "--address", cluster.frontendAddress],
    [],
    cluster.directory,
  );
  return session.shown;
}

longTest("names are escaped in sentences and tables, and cannot add a row", async () => {
  expect(await piped("role", "add", RAW)).toBe(`created the role ${ESCAPED}\n`);
  expect(await shown("role", "list")).toBe(`ROLE\n${ESCAPED}\n`);
  await piped("user", "add", `${RAW}\nroot`, "--without-password");
  expect(await piped("user", "list")).toBe(`${ESCAPED}\\nroot\n`);
});

longTest("a name cannot add a line to a sentence", async () => {
  const name = "ann\nforged";
  for (const args of [
    ["user", "add", name, "--without-password"],
    ["role", "add", name],
    ["user", "grant", name, name],
    ["user", "revoke", name, name],
    ["role", "delete", name],
    ["user", "delete", name],
  ])
    expect(await piped(...args)).toMatch(/^.*ann\\nforged.*\n$/);
});

test("errors are escaped", async () => {
  expect(await piped("import", RAW)).toContain(ESCAPED);
});

longTest("a value is escaped only at a terminal", async () => {
  expect(await piped("get", "key")).toBe(RAW);
  expect(await shown("get", "key")).toBe(`${ESCAPED}\n`);
  await cluster.put("lines", "ü\n\tb");
  expect(await shown("get", "lines")).toBe("ü\n\tb\n");
});

longTest.each(["get key --json", "list --json", "export -"])(
  "the JSON of %s is unchanged in a pipe",
  async (line) => {
    expect(await piped(...line.split(" "))).toContain(JSON.stringify(RAW));
    expect(await shown(...line.split(" "))).toContain(`"${ESCAPED}"`);
  },
);

longTest("the colours of a command reach the terminal", async () => {
  const { stdout } = await raftkv(["status", "--address", cluster.frontendAddress], {
    env: { FORCE_COLOR: "1" },
  });
  expect(stdout).toContain("\u001B[32mleader");
});

longTest.each(["get key", "list --json", "export -", "snapshot save -", "status", "events"])(
  "%s leaves its pipe blocking, so that the next program of a script can fill it",
  async (line) => {
    const script = '{ "$@" && cat /proc/self/fdinfo/1; } 2>&1 | cat';
    const command = [EXECUTABLE, ...line.split(" "), "--address", cluster.frontendAddress];
    const shell = Bun.spawn(["sh", "-c", script, "sh", ...command], {
      cwd: cluster.directory,
      env: { ...process.env, FORCE_COLOR: "1" },
    });
    const flags = /flags:\t(\d+)/.exec(await shell.stdout.text())?.[1] ?? "";
    expect(Number.parseInt(flags, 8)).toBe(constants.O_WRONLY);
  },
);
