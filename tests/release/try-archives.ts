/**
 * Unpacks release archives, and prints for each whether it was tested: `bun tests/release/try-archives.ts ARCHIVE...`.
 * Fails if an executable starts but does not work, or if none starts.
 */
import { $ } from "bun";
import { equal } from "node:assert/strict";
import { basename } from "node:path";
import { workingDirectory, type WorkingDirectory } from "../cli/working-directory.ts";
import { waitFor } from "../cluster/waiting.ts";

let tested = 0;
for (const archive of process.argv.slice(2)) {
  const place = await workingDirectory();
  try {
    await $`tar -xzf ${archive} -C ${place.directory}`;
    const executable = `${place.directory}/${basename(archive, ".tar.gz")}/raftkv`;
    // This starts only the runtime, so that a broken RaftKV does not count as another platform.
    const { exitCode } = await $`env BUN_BE_BUN=1 ${executable} --version`
      .cwd(place.directory)
      .nothrow()
      .quiet();
    if (exitCode === 0) {
      await tryCluster(executable, place);
      tested += 1;
    }
    const verdict = exitCode === 0 ? "tested" : "UNTESTED: it does not run on the build machine";
    process.stdout.write(`${basename(archive).padEnd(40)} ${verdict}\n`);
  } finally {
    await place.remove();
  }
}
if (tested === 0) throw new Error("no executable of the release runs on this machine");

/** Writes a key, kills the server, starts it again and reads the key. Then fetches the pages, and simulates a cluster. */
async function tryCluster(executable: string, { directory, frontendPort }: WorkingDirectory): Promise<void> {
  const address = `127.0.0.1:${frontendPort}`;
  const raftkv = (...args: string[]) => $`${executable} ${args} --address ${address}`.cwd(directory).quiet();
  const succeeds = async (...args: string[]) => (await raftkv(...args).nothrow()).exitCode === 0;
  await using frontend = Bun.spawn([executable, "--start", "1"], { cwd: directory, stderr: "ignore" });
  await waitFor("a put succeeds", () => succeeds("put", "key", "value"));
  const { members } = await raftkv("status", "--json").json();
  process.kill(members[0].server.pid, "SIGKILL");
  await waitFor("the server starts again", () => succeeds("start-server", "0"));
  equal(await raftkv("get", "key").text(), "value\n");
  for (const path of ["/", "/metrics"]) equal((await fetch(`http://${address}${path}`)).status, 200);
  frontend.kill();
  equal(await frontend.exited, 0);
  await $`${executable} simulate --seed 1`.quiet();
}
