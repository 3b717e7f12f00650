import { expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { startCluster } from "../../../src/client/sdk/testing/index.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { EXECUTABLE as executable } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

/** Returns the revision of a put. */
async function put(endpoint: string | undefined): Promise<string> {
  const request = { method: "POST", body: '{"key":"YQ=="}', keepalive: false };
  const response = await fetch(`http://${endpoint}/v3/kv/put`, request);
  return ((await response.json()) as { header: { revision: string } }).header.revision;
}

longTest("a new cluster is empty, accepts writes, and keeps them over a restart", async () => {
  await using cluster = await startCluster({ members: 1, executable });
  expect(await put(cluster.endpoints[0])).toBe("2");
  expect(await cluster.killLeader()).toBe(0);
  await expect(cluster.leader()).rejects.toThrow("no majority");
  await expect(cluster.pause(0)).rejects.toThrow("member-0 is not running");
  await expect(cluster.kill(1)).rejects.toThrow("there is no member 1");
  await cluster.restart(0);
  expect(await put(cluster.endpoints[0])).toBe("3");
  await cluster.stop();
  await expect(cluster.restart(0)).rejects.toThrow("the cluster is stopped");
});

test("a failed start names the cause", async () => {
  await expect(startCluster({ executable, flags: ["--nonsense"] })).rejects.toThrow(/member-0:\n.*nonsense/);
  await expect(startCluster({ executable: "/no/raftkv" })).rejects.toThrow("/no/raftkv");
  await expect(startCluster({ members: 0 })).rejects.toThrow("members must be");
});

longTest("three members are paused, killed and restarted one by one", async () => {
  await using cluster = await startCluster({ members: 3, executable, flags: ["--auto-tls"] });
  const paused = await cluster.leader();
  await cluster.pause(paused);
  expect(await cluster.leader()).not.toBe(paused);
  await cluster.resume(paused);
  expect(await cluster.killLeader()).not.toBe(await cluster.leader());
  for (const member of [0, 1, 2]) await cluster.kill(member);
  for (const member of [0, 1, 2]) await cluster.restart(member);
  await cluster.leader();
});

longTest("a test that times out leaves the cluster of beforeAll running", async () => {
  await using temporary = await temporaryDirectory();
  const tests = `
    import { afterAll, beforeAll, test } from "bun:test";
    import { startCluster } from ${JSON.stringify(import.meta.resolve("../../../src/client/sdk/testing/index.ts"))};
    let cluster;
    beforeAll(async () => (cluster = await startCluster()), 120_000);
    afterAll(() => cluster.stop(), 120_000);
    test("hangs", () => new Promise(() => {}), 10);
    test("goes on", async () => {
      await Bun.sleep(300);
      await cluster.leader();
      await cluster.restart(0);
    }, 120_000);`;
  await Bun.write(`${temporary.path}/own.test.js`, tests);
  const env = { ...process.env, RAFTKV_EXECUTABLE: executable };
  const { stderr } = await Bun.$`${process.execPath} test`.cwd(temporary.path).env(env).nothrow().quiet();
  expect(stderr.toString()).toMatch(/timed out after 10ms.* 1 pass\n 1 fail/s);
});

const ENTRIES = [
  [process.execPath, "../../../src/client/sdk/testing/index.ts"],
  ["node", "../../../src/release/generated/testing.mjs"],
] as const;
const ENDS = {
  "is killed": 'process.kill(process.pid, "SIGKILL")',
  "is killed with its group": 'process.kill(-process.pid, "SIGKILL")',
  "forgets to stop": "",
};

for (const [runtime, entry] of ENTRIES) {
  longTest.each(Object.entries(ENDS))(`nothing outlives a runner of ${entry} that %s`, async (_, end) => {
    await using temporary = await temporaryDirectory();
    const program = `
      import { startCluster } from ${JSON.stringify(import.meta.resolve(entry))};
      const [cluster] = await Promise.all([startCluster({ members: 2 }), startCluster()]);
      await cluster.pause(0);
      console.log("started");
      ${end}`;
    await Bun.write(`${temporary.path}/runner.mjs`, program);
    await Bun.write(`${temporary.path}/config.ini`, "nonsense");
    const env = { ...process.env, TMPDIR: temporary.path, RAFTKV_EXECUTABLE: executable, ETCD_NAME: "other" };
    const runner = Bun.spawn([runtime, "runner.mjs"], { cwd: temporary.path, env, detached: true });
    expect(await runner.stdout.text()).toBe("started\n");
    await waitFor(
      "all processes end",
      async () => !(await Bun.$`ps -Awwo args`.text()).includes(temporary.path),
    );
    expect(readdirSync(temporary.path).toSorted()).toEqual(["config.ini", "runner.mjs"]);
  });
}
