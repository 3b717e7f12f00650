import { expect, test } from "bun:test";
import { readdir } from "node:fs/promises";
import { version } from "../../../../package.json";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { raftkv, spawnRaftkv } from "../../raftkv-process.ts";
import { realpath } from "node:fs/promises";
import { longTest } from "../../../long-test.ts";

/** Reads until the stream has contained `text`. Returns everything until then. */
async function readUntil(stream: ReadableStream<Uint8Array>, text: string): Promise<string> {
  const decoder = new TextDecoder();
  let output = "";
  for await (const chunk of stream) {
    output += decoder.decode(chunk, { stream: true });
    if (output.includes(text)) return output;
  }
  throw new Error(`the process ended without printing ${text}: ${output}`);
}

for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
  test(`F4: a frontend prints its address and commands to try, and ends with exit code 0 on ${signal}`, async () => {
    await using deployment = await Deployment.create();
    const { directory, frontendPort } = deployment;
    const frontend = spawnRaftkv([], { cwd: directory });
    const output = await readUntil(frontend.stdout, "Ctrl-C");
    expect(output).toContain(`the frontend listens on 127.0.0.1:${frontendPort}`);
    expect(output.match(/^ {2}\S.* --address 127\.0\.0\.1:\d+$/gm)).toHaveLength(4);

    const status = await raftkv(["status", "--address", `127.0.0.1:${frontendPort}`]);
    expect(status).toMatchObject({
      exitCode: 3,
      stderr: 'raftkv: there is no cluster: create one with "raftkv new-cluster 3" or StartRaft\n',
    });

    frontend.kill(signal);
    expect(await frontend.exited).toBe(0);
  });
}

test("F4: a frontend that was started with nohup keeps running when its terminal closes", async () => {
  await using deployment = await Deployment.create();
  const { directory, frontendAddress } = deployment;
  const frontend = Bun.spawn(["sh", "-c", 'trap "" HUP; exec "$@"', "sh", EXECUTABLE], {
    cwd: directory,
    stdin: "ignore",
    stdout: "pipe",
    stderr: "ignore",
  });
  await readUntil(frontend.stdout, "Ctrl-C");
  frontend.kill("SIGHUP");
  const status = await raftkv(["status", "--address", frontendAddress]);
  expect(status.stderr).toContain("there is no cluster");
  frontend.kill("SIGTERM");
  expect(await frontend.exited).toBe(0);
});

test("F2: a second frontend on the same port fails with an error that names the port", async () => {
  await using deployment = await Deployment.create();
  const { directory, frontendPort } = deployment;
  const first = spawnRaftkv(["--json"], { cwd: directory });
  const output: unknown = JSON.parse(await readUntil(first.stdout, "\n"));
  expect(output).toEqual({ version, address: `127.0.0.1:${frontendPort}`, pid: first.pid });

  const second = await raftkv([], { cwd: directory });
  expect([second.exitCode, second.stdout]).toEqual([1, ""]);
  expect(second.stderr).toContain(`raftkv: port ${frontendPort} on 127.0.0.1 is in use`);
  const json = await raftkv(["--json"], { cwd: directory });
  expect(json.exitCode).toBe(1);
  expect(JSON.parse(json.stdout)).toMatchObject({ error: { code: "io" } });
});

test("a frontend with --servers prints the addresses of the cluster, starts no servers and creates no files", async () => {
  await using deployment = await Deployment.create();
  const { directory, frontendPort } = deployment;
  const frontend = spawnRaftkv(["--servers", "0=127.0.0.1:1,1=127.0.0.1:2"], { cwd: directory });
  const output = await readUntil(frontend.stdout, "The servers keep running.");
  expect(output).toContain(
    `the frontend listens on 127.0.0.1:${frontendPort}; routes to the cluster at 127.0.0.1:1, 127.0.0.1:2`,
  );
  const at = ["--address", `127.0.0.1:${frontendPort}`];
  const start = await raftkv(["new-cluster", "3", "--erase", ...at]);
  expect([start.exitCode, start.stderr]).toEqual([
    6,
    expect.stringMatching(/^raftkv: this frontend starts no servers: [^\n]+\n$/),
  ]);
  frontend.kill("SIGTERM");
  expect(await frontend.exited).toBe(0);
  expect(await readdir(directory)).toEqual(["config.ini"]);
});

longTest("a frontend says whether its cluster is new, and where the files are", async () => {
  await using deployment = await Deployment.create();
  const directory = `${await realpath(deployment.directory)}/raft_state/`;
  for (const line of [
    `Created a new, empty cluster in ${directory}`,
    `Continuing the cluster in ${directory}`,
  ]) {
    const frontend = spawnRaftkv(["--start", "1"], { cwd: deployment.directory });
    const output = await readUntil(frontend.stdout, "Ctrl-C");
    frontend.kill("SIGINT");
    expect(output).toContain(line);
    expect(await new Response(frontend.stderr).text()).not.toContain("taken over");
    await frontend.exited;
  }
});
