import { afterEach, expect, test } from "bun:test";
import { createServer } from "node:net";
import { isPortTaken } from "../../../src/frontend/supervisor/port-check.ts";
import { freePorts } from "../../harness/free-ports.ts";
import { waitFor } from "../../harness/waiting.ts";

const LOOPBACK = ["127.0.0.1", "::1"];

const cleanups: (() => unknown)[] = [];

afterEach(async () => {
  for (const cleanup of cleanups.splice(0)) await cleanup();
});

test.each(["127.0.0.1", "::1", "0.0.0.0", "::"])(
  "F2: a port is taken while a process listens on %s",
  async (host) => {
    const port = await freePorts(1);
    expect(await isPortTaken(LOOPBACK, port)).toBe(false);
    const server = createServer();
    await new Promise<void>((resolve) => server.listen({ host, port }, resolve));
    expect(await isPortTaken(LOOPBACK, port)).toBe(true);
    await new Promise((resolve) => server.close(resolve));
    expect(await isPortTaken(LOOPBACK, port)).toBe(false);
  },
);

test("F2: a paused process still holds its port", async () => {
  const port = await freePorts(1);
  const code = `require("node:net").createServer().listen({ host: "127.0.0.1", port: ${port} })`;
  const child = Bun.spawn([process.execPath, "-e", code]);
  cleanups.push(async () => {
    child.kill("SIGKILL");
    await child.exited;
  });
  await waitFor("it listens", () => isPortTaken(LOOPBACK, port));
  child.kill("SIGSTOP");
  expect(await isPortTaken(LOOPBACK, port)).toBe(true);
});
