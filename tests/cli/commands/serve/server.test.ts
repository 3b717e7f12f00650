import { expect, test } from "bun:test";
import { memberBunTuning } from "../../../../src/base/config/runtime-settings.ts";
import { raftkv, spawnRaftkv } from "../../raftkv-process.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";

/** Always true where /proc does not exist. */
async function hasServerEnvironment(pid: number): Promise<boolean> {
  if (process.platform !== "linux") return true;
  const words = (await Bun.file(`/proc/${pid}/environ`).text()).split("\0");
  return Object.entries(memberBunTuning()).every(([name, value]) =>
    words.includes(`${name}=${process.env[name] ?? value}`),
  );
}

test("a server that was started by hand is raftserver<id + 1> in the process list, with its absolute state directory", async () => {
  await using deployment = await Deployment.create();
  const { directory } = deployment;
  const creation = ["--bootstrap", "--peers", "0"];
  const args = ["--id=0", "--mode=server", ...creation, "--state-dir", "./state"];
  const server = spawnRaftkv(args, { cwd: directory });
  await waitFor(
    "the server responds",
    async () => (await deployment.server(0).call("ping", {}, 1000)).success,
  );

  const ps = Bun.spawnSync(["ps", "-ww", "-o", "command=", "-p", String(server.pid)]).stdout.toString();
  expect(ps).toStartWith("raftserver1 ");
  expect(ps).toContain(`--mode server --id 0 --state-dir ${directory}/state `);
  expect(await hasServerEnvironment(server.pid)).toBe(true);

  server.kill("SIGTERM");
  expect(await server.exited).toBe(0);
});

test("a server that cannot start prints one line and exits with 1", async () => {
  await using deployment = await Deployment.create();
  const { directory } = deployment;
  const { exitCode, stdout, stderr } = await raftkv(["--mode", "server", "--id", "0"], { cwd: directory });
  expect([exitCode, stdout]).toEqual([1, ""]);
  const lines = stderr.trimEnd().split("\n");
  expect(lines).toHaveLength(1);
  expect(lines[0]).toStartWith("raftkv: ");
});
