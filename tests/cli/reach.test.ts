/** Ports that other machines can connect to. */
import { afterEach, expect } from "bun:test";
import { join } from "node:path";
import { raftkv, spawnRaftkv } from "./raftkv-process.ts";
import { Deployment } from "../harness/deployment.ts";
import { longTest } from "../long-test.ts";

const cleanups: (() => Promise<unknown>)[] = [];

afterEach(async () => {
  for (const cleanup of cleanups.splice(0).toReversed()) await cleanup();
});

/** Returns a directory whose config.ini lets RaftKV listen on all addresses. */
async function openDirectory(settings = ""): Promise<Deployment> {
  const at = await Deployment.create({ settings });
  cleanups.push(() => at.close());
  const path = join(at.directory, "config.ini");
  const text = (await Bun.file(path).text()).replace("127.0.0.1", "0.0.0.0");
  await Bun.write(path, text);
  return at;
}

/** Starts a frontend with one server, and waits until it serves. */
async function startFrontend({ directory }: Deployment, ...args: readonly string[]): Promise<void> {
  const frontend = spawnRaftkv(["--start", "1", ...args], { cwd: directory });
  cleanups.push(async () => {
    frontend.kill("SIGTERM");
    await frontend.exited;
  });
  const { value } = await frontend.stdout.getReader().read();
  expect(Buffer.from(value ?? []).toString()).toContain("the frontend listens on 0.0.0.0:");
}

longTest("without TLS, RaftKV does not listen where other machines can connect", async () => {
  const { directory: cwd, basePort } = await openDirectory();
  const flags = ["--bootstrap", "--peers", "0", "--listen", `0.0.0.0:${basePort}`];
  for (const args of [
    ["--start", "1"],
    ["--mode", "server", "--id", "0", ...flags],
  ]) {
    const { exitCode, stderr } = await raftkv(args, { cwd });
    expect(exitCode).toBe(1);
    expect(stderr).toMatch(/^raftkv: other machines can connect to 0\.0\.0\.0, so TLS is needed: [^\n]+\n$/);
  }
});

longTest("with --insecure it does, and says so in the logs of all processes", async () => {
  const at = await openDirectory("[TLS]\ninsecure = false\n");
  await startFrontend(at, "--insecure");
  const address = ["--address", at.frontendAddress];
  expect((await raftkv(["put", "k", "v", ...address], { cwd: at.directory })).stdout).toBe("OK\n");
  const log = await Bun.file(join(at.directory, "raft_state/server_0.log")).text();
  expect(log).toContain("anybody who reaches this port can read and delete everything");
});

longTest(
  "clients of other machines without a certificate get no keys before authentication is enabled",
  async () => {
    const at = await openDirectory();
    const run = async (...args: readonly string[]): Promise<string> => {
      const { stdout, stderr } = await raftkv(args, { cwd: at.directory });
      return stdout + stderr;
    };
    await run("cert", "server", "127.0.0.1");
    await Bun.write(join(at.directory, "stranger/ca.crt"), Bun.file(join(at.directory, "server/ca.crt")));
    expect(await run("--cert=server/tls.crt")).toContain("--cert, --key and --ca belong together");
    await startFrontend(
      at,
      "--client-auth=false",
      "--cert=server/tls.crt",
      "--key=server/tls.key",
      "--ca=server/ca.crt",
    );
    const get = ["get", "k", "--address", at.frontendAddress, "--tls"];
    expect(await run(...get, "stranger", "--secret", "./none")).toContain(
      "clients without a certificate need a user, but authentication is not enabled",
    );
    expect(await run(...get, "stranger")).toContain("no such key: k");
    expect(await run(...get, "server")).toContain("no such key: k");
  },
);

longTest("--insecure is logged also when it admits clients with TLS but without a certificate", async () => {
  const { directory, basePort } = await openDirectory("[TLS]\nclient_auth = false\n");
  await raftkv(["cert", "server", "127.0.0.1"], { cwd: directory });
  const frontend = spawnRaftkv(["--servers", `127.0.0.1:${basePort}`, "--tls", "server", "--insecure"], {
    cwd: directory,
  });
  await frontend.stdout.getReader().read();
  frontend.kill("SIGTERM");
  expect(await frontend.stderr.text()).toContain("insecure: anybody who reaches this port");
});
