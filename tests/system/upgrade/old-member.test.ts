import { expect } from "bun:test";
import { raftkv } from "../../cli/raftkv-process.ts";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const peers = [0, 1, 2];
const REFUSAL = /it runs release 0\.7\.0.*Stop all members.*0\.8 first/;

longTest("V4: a member of release 0.7 is refused with advice, and no write is lost", async () => {
  const old = { peers, program: earlierRelease("fe22a866") };
  const present = { peers, program: EXECUTABLE };
  await using cluster = await Deployment.create({ style: "etcd" });
  const put = (n: number, key: string) =>
    waitFor(`m${n} accepts ${key}`, () => cluster.call(n, "kv/put", { key: btoa(key) }));
  const expectKeys = async (n: number, count: number, serializable = false) => {
    const all = { key: "AA==", range_end: "AA==", count_only: true, serializable };
    const answer = await waitFor(`m${n} reads`, () => cluster.call(n, "kv/range", all));
    expect(answer).toMatchObject({ count: `${count}` });
  };
  const expectRefusal = async (logger: number, refused: number) => {
    await waitFor("the log names the member", () =>
      cluster
        .process(logger)
        .output()
        .split("\n")
        .some((line) => REFUSAL.test(line) && line.includes(cluster.address(refused))),
    );
    const { code, stdout } = await cluster.run("check", "--address", cluster.clientAddress(logger));
    expect(code).toBe(1);
    expect(stdout).toContain(`at ${cluster.address(refused)} is too old`);
    expect(stdout).toMatch(REFUSAL);
    expect(stdout).not.toContain("force");
  };
  await cluster.bootstrap(peers, old);
  await put(2, "a");
  const frontend = cluster.launchFrontend("--servers", cluster.address(0));
  await waitFor("a frontend names the release", () => REFUSAL.test(frontend.output()));
  await cluster.stopFrontend("SIGTERM");

  // One member is upgraded. The others go on without it, and it can go back.
  await cluster.stop([2]);
  cluster.launch(2, present);
  await put(0, "b");
  await expectRefusal(2, 0);
  expect(await cluster.status(2)).not.toHaveProperty("leaderId");
  expect((await cluster.status(2)).keys).toBeLessThan(2);
  expect((await cluster.run("check", "--address", cluster.clientAddress(0))).stdout).toMatch(REFUSAL);
  await cluster.stop([2]);
  await cluster.start(2, old);
  await expectKeys(2, 2);

  // All are stopped, and one comes back with the old release.
  await cluster.stop(peers);
  await Promise.all([0, 1].map((n) => cluster.start(n, present)));
  cluster.launch(2, old);
  await put(0, "c");
  await expectRefusal(0, 2);
  await expectKeys(2, 2, true);
  await cluster.stop([2]);
  await cluster.start(2, present);
  await expectKeys(2, 3);
});

longTest(
  "V5: check and etcd --check demand version 5 of a cluster of 0.8 that a missing member holds back",
  async () => {
    const last = { peers, program: earlierRelease("9f757db6") };
    await using cluster = await Deployment.create({ style: "etcd" });
    const runChecks = async () => {
      const answers = await Promise.all([
        cluster.run("check", "--address", cluster.clientAddress(0)),
        cluster.run("check", "--stop", "m1", "--address", cluster.clientAddress(0)),
        raftkv(["etcd", "--check", "--data-dir", cluster.dataDirectory(0)]).then(({ exitCode, stdout }) => ({
          code: exitCode,
          stdout,
        })),
      ]);
      return answers.map(({ code, stdout }) => [code, stdout.includes("The cluster has version 4")]);
    };
    await cluster.bootstrap(peers, { peers, program: earlierRelease("fe22a866") });
    await cluster.stop(peers);
    await Promise.all([0, 1].map((n) => cluster.start(n, last)));
    expect(await runChecks()).toEqual(peers.map(() => [1, true]));
    await cluster.start(2, last);
    await waitFor("all checks pass", async () => (await runChecks()).every(([code]) => code === 0));
  },
);
