/** Runs every command and program of the README. */
import { expect } from "bun:test";
import { existsSync } from "node:fs";
import { symlink } from "node:fs/promises";
import { join } from "node:path";
import { requireDefined } from "../../../src/base/assert.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { EXECUTABLE, realEtcdctl } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";
import { install } from "../../release/packages.ts";
import { blocksIn, commandsIn, readPage, ROOT } from "./pages.ts";
import { Terminal } from "./terminal.ts";

const HAS_TOOLS = Bun.which("go") !== null && existsSync(join(ROOT, ".venv"));
const { longTest } = needs("network namespaces, go and .venv", HAS_TOOLS && whyUnavailable() === null);

const README = readPage("README.md");

/** Enters a command of the page, but keeps the data out of the checkout. */
async function enter(terminal: Terminal, command: string): Promise<string> {
  if (command === "make test") return terminal.run("make -C checkout --dry-run test");
  if (command === "make run") {
    const recipe = await terminal.run("make -C checkout --dry-run run");
    return terminal.enter(
      requireDefined(/(?<=^exec \.\/dist\/).*/m.exec(recipe)?.[0], "make run starts raftkv"),
    );
  }
  const [, tarball] = /^npm install --prefix ~\/app (\S+)$/.exec(command) ?? [];
  if (tarball === undefined) return terminal.enter(command.replace("make ", "make -C checkout "));
  // The terminal's network does not reach the npm registry.
  await install(join(terminal.deployment.directory, "app"), [join(ROOT, tarball)], "npm");
  return "";
}

async function linkCheckout(directory: string): Promise<void> {
  await symlink(ROOT, join(directory, "checkout"));
  for (const name of ["dist", "proto", ".venv"]) await symlink(join(ROOT, name), join(directory, name));
}

longTest("the commands and programs of the README do what it says", async () => {
  await using terminal = await Terminal.open({
    raftkv: EXECUTABLE,
    bun: process.execPath,
    etcdctl: await realEtcdctl(),
  });
  const { deployment } = terminal;
  await linkCheckout(deployment.directory);
  for (const { command, output } of commandsIn(README)) {
    const printed = await enter(terminal, command);
    if (output !== "") expect(printed).toBe(output);
  }
  expect([0, 1, 2].flatMap((n) => deployment.pids(n))).toHaveLength(2);
  const etcdctl = requireDefined(/(?<=`)etcdctl [^`]+/.exec(README)?.[0], "the page calls etcdctl");
  expect(await terminal.run(etcdctl)).toBe("greeting\nhello");

  // The data outlasts Ctrl-C.
  expect(await deployment.stopFrontend("SIGINT")).toBe(0);
  expect([0, 1, 2].flatMap((n) => deployment.pids(n))).toEqual([]);
  await terminal.enter("raftkv --start 3");
  expect(await terminal.run("raftkv get greeting")).toBe("hello");

  await Bun.write(join(deployment.directory, "app/example.ts"), blocksIn(README, "ts").join("\n"));
  const program = terminal.start("example", "bun app/example.ts");
  await waitFor("the TypeScript program prints a change", async () => {
    await terminal.run("raftkv put config/mode fast");
    return program.output() !== "";
  });
  expect((await program.stop("SIGTERM")).output).toStartWith("config/mode fast");
  expect(await terminal.run("raftkv get count && raftkv get result")).toBe("1\ndone");

  await Bun.write(join(deployment.directory, "example.py"), blocksIn(README, "python").join("\n"));
  expect(await terminal.run(".venv/bin/python example.py")).toBe("hello");
  expect(await terminal.run("etcdctl --endpoints=localhost:8001 get --prefix ''")).toBe("greeting\nhello");
  expect(deployment.pids(4)).toHaveLength(1);
});
