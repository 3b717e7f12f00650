import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { launchServer } from "../../../src/frontend/supervisor/launcher.ts";
import { waitFor } from "../../harness/waiting.ts";

let stateDirectory = "";
let log = "";

beforeAll(async () => {
  stateDirectory = await mkdtemp(join(tmpdir(), "raftkv-launcher-"));
  log = join(stateDirectory, "server_0.log");
});

afterAll(() => rm(stateDirectory, { recursive: true }));

const ENTRY = JSON.stringify({ time: "t", level: "info", logger: "server.0", message: "serving" });

/** Runs a server that prints `output` and ends with code 1. Returns how that is reported. */
async function endOf(output: string): Promise<string> {
  const script = `process.stderr.write(${JSON.stringify(output)}); process.exit(1);`;
  const command = [process.execPath, "-e", script];
  const server = launchServer(
    { raftkvCommand: command, stateDirectory, logger: createLogger("test") },
    0,
    [],
  );
  await waitFor("its end", () => server.hasEnded);
  const error: unknown = await server.checkRunning().catch((reason: unknown) => reason);
  return String(error);
}

test("F2: the last line of the log that is not a log entry is quoted", async () => {
  expect(await endOf(`raftkv: disk lost\n${ENTRY}\n\n`)).toEndWith("server 0 ended with code 1: disk lost");
});

test("F2: without such a line since the start, the log is named", async () => {
  await writeFile(log, "raftkv: an earlier error\n");
  expect(await endOf(`${ENTRY}\n`)).toEndWith(`server 0 ended with code 1: see ${log}`);
});
