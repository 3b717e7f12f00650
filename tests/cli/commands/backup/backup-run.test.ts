import { expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { EtcdApi } from "../../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { PATIENT } from "../../../harness/settings.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { runCommand } from "../../command-answer.ts";
import { loggedTimesMs } from "../../logged-times.ts";

const TIMES = ["--prove-every", "2s", "--interval", "150ms"];

longTest.each(["backup run", "--backup-to"])(
  "K6: with %s, --prove-every repeats the proof of a quiet archive, and --interval applies",
  async (way) => {
    await using cluster = await Deployment.create();
    const isOfFrontend = way === "--backup-to";
    await cluster.startFrontend(
      "--start",
      "1",
      ...(isOfFrontend ? ["--backup-to", "archive", ...TIMES] : []),
    );
    const agent = isOfFrontend
      ? cluster.process("frontend")
      : cluster.spawn("agent", [
          EXECUTABLE,
          "backup",
          "run",
          "archive",
          "--address",
          cluster.frontendAddress,
          ...TIMES,
        ]);
    const provenAtMs = () => loggedTimesMs(agent.output(), "the archive is proven");
    await waitFor("three proofs", () => provenAtMs().length >= 3);
    // The first base may bring an early second proof.
    const [, secondMs = 0, thirdMs = 0] = provenAtMs();
    expect(thirdMs - secondMs).toBeGreaterThan(1900);
    expect(agent.output().match(/base stored/g)).toHaveLength(1);
    expect((await cluster.status(0, 30_000)).archives).toMatchObject([{ intervalMs: 150 }]);
  },
);

longTest("an agent with --user goes on after `auth enable`, and after a new password", async () => {
  await using cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend();
  await cluster.startRaft(1);
  const file = `${cluster.directory}/password`;
  await Bun.write(file, "old");
  const login = ["--user", "root", "--password-file", file];
  cluster.spawn("agent", [
    EXECUTABLE,
    "backup",
    "run",
    "archive",
    "--address",
    cluster.frontendAddress,
    ...login,
  ]);
  const archivePut = async (): Promise<void> => {
    expect(await cluster.run("put", "k", "v", "--timeout", "60", ...login)).toMatchObject({ code: 0 });
    await waitFor("the put is archived", async () =>
      (await cluster.status(0, 30_000)).archives.some(({ lagMs, mayLagMore }) => lagMs === 0 && !mayLagMore),
    );
  };
  await archivePut();
  const api = new EtcdApi(cluster.address(0));
  cluster.defer(() => api.close());
  await api.call("Auth/UserAdd", { name: "root", password: "old" });
  await api.call("Auth/UserGrantRole", { user: "root", role: "root" });
  await api.call("Auth/AuthEnable");
  await archivePut();
  const { token } = await api.call("Auth/Authenticate", { name: "root", password: "old" });
  await api.call("Auth/UserChangePassword", { name: "root", password: "new" }, { metadata: { token } });
  await Bun.write(file, "new");
  await archivePut();
});

test.each([
  ["--prove-every", "60"],
  ["--prove-every", "0s"],
  ["--prove-every", "daily"],
  ["--interval", "2h"],
  ["--interval", "often"],
])("%s=%s is refused before the archive is created", async (flag, value) => {
  await using cluster = await Deployment.create();
  const archive = `${cluster.directory}/archive`;
  const { exitCode, output } = await runCommand([
    "backup",
    "run",
    archive,
    flag,
    value,
    "--address",
    cluster.frontendAddress,
  ]);
  expect([exitCode, output.stderr]).toEqual([2, expect.stringContaining(flag)]);
  expect(existsSync(archive)).toBe(false);
});

test.each(["--prove-every", "--interval"])("a frontend refuses %s without --backup-to", async (flag) => {
  await using cluster = await Deployment.create();
  expect(await cluster.launchFrontend(flag, "5s").ended).toEqual({
    code: 2,
    output: expect.stringContaining(`${flag} needs --backup-to`),
  });
});
