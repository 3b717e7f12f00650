/** Runs every command and program of the README. */
import { expect } from "bun:test";
import { existsSync } from "node:fs";
import { mkdir, symlink } from "node:fs/promises";
import { join } from "node:path";
import { whyUnavailable } from "../harness/network-namespaces.ts";
import { realEtcdctl } from "../harness/programs.ts";
import { waitFor } from "../harness/waiting.ts";
import { needs } from "../needs.ts";
import { blocksIn, commandsIn, readPage, ROOT } from "./pages.ts";
import { Terminal } from "./terminal.ts";

const HAS_TOOLS = ["go", "helm"].every((tool) => Bun.which(tool) !== null) && existsSync(join(ROOT, ".venv"));
const { longTest } = needs("network namespaces, go, helm and .venv", HAS_TOOLS && whyUnavailable() === null);

const README = readPage("README.md");

/** Keeps a command from changing the machine. The chart is only rendered: `make kubernetes` installs it. */
function confined(command: string): string {
  return command
    .replace("make ", "make -C checkout ")
    .replace("sudo ", "")
    .replace("/usr/local/bin/", "bin/")
    .replace("pip install", "pip install --no-index")
    .replace("helm install", "helm template");
}

async function linkCheckout(directory: string): Promise<void> {
  await mkdir(join(directory, "node_modules"));
  for (const name of ["checkout", "node_modules/raftkv-client"]) await symlink(ROOT, join(directory, name));
  for (const name of ["dist", "proto", "src"]) await symlink(join(ROOT, name), join(directory, name));
}

longTest("the commands and programs of the README do what it says", async () => {
  await using terminal = await Terminal.open({ bun: process.execPath, etcdctl: await realEtcdctl() });
  const { deployment } = terminal;
  await linkCheckout(deployment.directory);
  for (const { command, output } of commandsIn(README)) {
    const printed = await terminal.enter(confined(command));
    if (output !== "") expect(printed).toBe(output);
  }

  // The data outlasts Ctrl-C.
  expect(await deployment.stopFrontend("SIGINT")).toBe(0);
  expect([0, 1, 2].flatMap((n) => deployment.pids(n))).toEqual([]);
  await terminal.enter("raftkv --start 3");
  expect(await terminal.run("raftkv get greeting")).toBe("hello");

  await Bun.write(join(deployment.directory, "example.ts"), blocksIn(README, "ts").join("\n"));
  const program = terminal.start("example", "bun example.ts");
  await waitFor("the TypeScript program prints a change", async () => {
    await terminal.run("raftkv put config/mode fast");
    return program.output() !== "";
  });
  expect((await program.stop("SIGTERM")).output).toStartWith("config/mode fast");
  expect(await terminal.run("raftkv get count && raftkv get result")).toBe("1\ndone");

  await Bun.write(join(deployment.directory, "example.py"), blocksIn(README, "python").join("\n"));
  expect(await terminal.run("python example.py")).toBe("hello");
  expect(await terminal.run("etcdctl --endpoints=localhost:8001 get --prefix ''")).toBe("greeting\nhello");
  expect(deployment.pids(4)).toHaveLength(1);
});
