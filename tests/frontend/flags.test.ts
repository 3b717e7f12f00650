import { expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { raftkv, spawnRaftkv } from "../cli/raftkv-process.ts";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { freePorts } from "../harness/free-ports.ts";

test("--port and --state-dir win over config.ini, also for the servers", async () => {
  await using temporary = await temporaryDirectory();
  const cwd = temporary.path;
  const port = await freePorts(3);
  await Bun.write(
    `${cwd}/config.ini`,
    `[FrontEnd]\nport = ${port + 1}\n[Servers]\nbase_port = ${port + 2}\n`,
  );
  expect((await raftkv(["--port", `${port + 2}`], { cwd })).stderr).toContain("is the port of server 0");
  const frontend = spawnRaftkv(["--start", "1", "--port", `${port}`, "--state-dir", "my data"], { cwd });
  try {
    if ((await frontend.stdout.getReader().read()).done) throw new Error(await frontend.stderr.text());
    expect(await raftkv(["put", "k", "v", "--address", `127.0.0.1:${port}`], { cwd })).toMatchObject({
      exitCode: 0,
    });
    expect(existsSync(`${cwd}/my data/server_0.json`)).toBe(true);
    expect(existsSync(`${cwd}/raft_state`)).toBe(false);

    // A frontend with another directory must not serve this cluster as its own.
    for (const flags of [["--state-dir", "other"], []]) {
      const other = spawnRaftkv(flags, { cwd });
      try {
        if ((await other.stdout.getReader().read()).done) throw new Error(await other.stderr.text());
        expect(existsSync(`${cwd}/${flags[1] ?? "raft_state"}/cluster.json`)).toBe(false);
      } finally {
        other.kill();
        await other.exited;
      }
    }
  } finally {
    frontend.kill();
    await frontend.exited;
  }
});
