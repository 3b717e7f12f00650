/** Runs every command and program of the README. */
import { expect } from "bun:test";
import { existsSync } from "node:fs";
import { symlink } from "node:fs/promises";
import { join } from "node:path";
import { version } from "../../../package.json";
import { requireDefined } from "../../../src/base/assert.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { EXECUTABLE, realEtcdctl } from "../../harness/programs.ts";
import { needs } from "../../needs.ts";
import { installClient } from "../../release/packages.ts";
import { blocksIn, commandsIn, readPage, ROOT } from "./pages.ts";
import { Terminal } from "./terminal.ts";

const HAS_TOOLS =
  ["go", "grpcurl"].every((name) => Bun.which(name) !== null) && existsSync(join(ROOT, ".venv"));
const { longTest } = needs(
  "network namespaces, go, grpcurl and .venv",
  HAS_TOOLS && whyUnavailable() === null,
);

const README = readPage("README.md");
const COMMANDS = commandsIn(README);

/** Does what the command does, but without the network, a second build, or data in the checkout. Resolves to its output. */
async function enter(terminal: Terminal, command: string): Promise<string> {
  const { deployment } = terminal;
  const { directory } = deployment;
  if (command.startsWith("make ")) {
    const recipe = await dryRun(terminal, command);
    if (command !== "make run") return "";
    expect(recipe).toEndWith("./dist/raftkv --start 3");
    await symlink(join(directory, "bin"), join(directory, "dist"));
    await terminal.enter("raftkv --start 3");
  } else if (command === "bun install") {
    await terminal.run("cd checkout && bun install --dry-run --frozen-lockfile");
  } else if (command === "bun test") {
    // The whole suite would include this test.
    const report = await terminal.run("cd checkout && bun test tests/engine/raft/election.test.ts");
    expect(report).toContain(" 0 fail");
  } else if (command.startsWith("kill -CONT ")) {
    const paused = await terminal.run("echo $leader");
    expect([0, 1, 2].flatMap((n) => deployment.pids(n))).toContain(Number(paused));
    await terminal.enter(command);
    await terminal.repeat(`raftkv status | grep ' follower .* ${paused} '`);
  } else if (command.endsWith("pip install grpcio-tools")) {
    await symlink(join(ROOT, ".venv"), join(directory, ".venv"));
  } else if (command.startsWith("npm install ")) {
    expect(command).toEndWith(`/raftkv-client-${version}.tgz`);
    await installClient(directory);
  } else return terminal.enter(command);
  return "";
}

function dryRun(terminal: Terminal, command: string): Promise<string> {
  return terminal.run(command.replace("make", "make -C checkout --no-print-directory --dry-run"));
}

longTest("the commands and programs of the README do what it says, and end by themselves", async () => {
  await using terminal = await Terminal.open({
    raftkv: EXECUTABLE,
    bun: process.execPath,
    etcdctl: await realEtcdctl(),
  });
  const { deployment } = terminal;
  await symlink(ROOT, join(deployment.directory, "checkout"));
  await symlink(join(ROOT, "proto"), join(deployment.directory, "proto"));
  await Bun.write(join(deployment.directory, "example.py"), blocksIn(README, "python").join("\n"));
  await Bun.write(join(deployment.directory, "example.mjs"), blocksIn(README, "js").join("\n"));
  for (const { command, output } of COMMANDS) {
    const printed = await enter(terminal, command);
    if (output !== "") expect(printed).toBe(output);
  }
  expect(COMMANDS.filter(({ command }) => /example\.(py|mjs)$/.test(command))).toHaveLength(2);
  expect([0, 1, 2].flatMap((n) => deployment.pids(n))).toHaveLength(2);
  const etcdctl = requireDefined(/(?<=`)etcdctl [^`]+/.exec(README)?.[0], "the page calls etcdctl");
  expect(await terminal.run(etcdctl)).toBe("greeting\nhello");

  // tests/release/try-archives.ts unpacks and runs real archives.
  expect(README).toContain(`dist/release/raftkv-${version}-linux-x64.tar.gz`);
  expect(await dryRun(terminal, "make archive")).toContain(`dist/release/raftkv-${version}-linux-`);
  expect(await dryRun(terminal, "make client")).toContain(`dist/release/raftkv-client-${version}.tgz`);

  // The data outlasts Ctrl-C.
  expect(await deployment.stopFrontend("SIGINT")).toBe(0);
  expect([0, 1, 2].flatMap((n) => deployment.pids(n))).toEqual([]);
  await terminal.enter("raftkv --start 3");
  expect(await terminal.run("raftkv get greeting")).toBe("hello");
});
