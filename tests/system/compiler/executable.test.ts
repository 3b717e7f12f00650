/** What works in the sources may fail in the executable, which lacks the code that the compiler takes for unused. */
import { $ } from "bun";
import { expect, test } from "bun:test";
import { generateKeyPairSync } from "node:crypto";
import { join } from "node:path";
import { generateX25519Identity } from "age-encryption";
import { engines } from "../../../package.json";
import { S3StandIn } from "../../backup/objects/s3/s3-stand-in.ts";
import { raftkv } from "../../cli/raftkv-process.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { Deployment } from "../../harness/deployment.ts";
import { notifySocket } from "../../harness/notify-socket.ts";
import { builtWith, EXECUTABLE } from "../../harness/programs.ts";
import { CAN_MOUNT } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

longTest.each(["aot", "jit"] as const)("the version names the compiler %s, and Bun", async (compiler) => {
  const { stdout } = await raftkv(["version", "--json"], { program: [builtWith(compiler)] });
  expect(JSON.parse(stdout)).toMatchObject({ compiler, bun: engines.bun });
});

longTest("the library for certificates compiles ahead of time without a warning", async () => {
  await using directory = await temporaryDirectory();
  const entry = join(import.meta.dir, "../../../src/cli/shared/x509.ts");
  const { stdout, stderr } =
    await $`${process.execPath} build ${entry} --compile --production --aot --outfile x509`
      .cwd(directory.path)
      .quiet();
  expect(`${stdout.toString()}${stderr.toString()}`).not.toContain("warn:");
});

test("a member tells systemd that it is ready", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const socket = join(cluster.directory, "notify");
  using systemd = notifySocket(socket);
  await cluster.start(0, { prefix: ["env", `NOTIFY_SOCKET=${socket}`] });
  await waitFor("READY=1 has arrived", () => systemd.messages().includes("READY=1"));
  expect((await fetch(`${cluster.clientUrl(0)}/readyz`)).status).toBe(200);
});

test("a logged stack has the files and lines of the sources", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const member = await cluster.start(0, { prefix: ["env", `NOTIFY_SOCKET=/${"x".repeat(200)}`] });
  const [, path = "", line] = await waitFor("the error is logged", () =>
    /(src\/cli\/shared\/service-manager\.ts):(\d+)/.exec(member.output()),
  );
  const source = await Bun.file(join(import.meta.dir, "../../..", path)).text();
  expect(source.split("\n")[Number(line) - 1]).toContain("the path of the socket is too long");
});

test.each([
  ["RS256", () => generateKeyPairSync("rsa", { modulusLength: 2048 })],
  ["ES256", () => generateKeyPairSync("ec", { namedCurve: "P-256" })],
])("a member signs and checks a JWT with %s", async (method, newKeys) => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const keyFile = join(cluster.directory, "jwt.pem");
  await Bun.write(keyFile, newKeys().privateKey.export({ type: "pkcs8", format: "pem" }));
  await cluster.start(0, { flags: [`--auth-token=jwt,sign-method=${method},priv-key=${keyFile}`] });
  const root = { name: "root", password: "secret" };
  await cluster.call(0, "auth/user/add", root);
  await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
  await cluster.call(0, "auth/enable", {});
  const { token = "" } = await cluster.call(0, "auth/authenticate", root);
  const [header = "", claims, signature = ""] = token.split(".");
  expect(JSON.parse(Buffer.from(header, "base64url").toString())).toMatchObject({ alg: method });

  const putWith = (authorization: string) =>
    fetch(`${cluster.clientUrl(0)}/v3/kv/put`, {
      method: "POST",
      headers: { authorization },
      body: '{"key":"YQ=="}',
    });
  expect((await putWith(token)).status).toBe(200);
  expect((await putWith(`${header}.${claims}.${"A".repeat(signature.length)}`)).status).toBe(401);
});

longTest("an encrypted backup goes to S3, and is restored", async () => {
  using s3 = await S3StandIn.start();
  await using lost = await Deployment.create({ style: "etcd" });
  await using restored = await Deployment.create();
  const keyFile = join(lost.directory, "archive.key");
  await Bun.write(keyFile, await generateX25519Identity());
  // Whatever the SDK does, it reaches only the stand-in.
  const variables = [
    "AWS_ACCESS_KEY_ID=id",
    "AWS_SECRET_ACCESS_KEY=secret",
    "AWS_REGION=us-east-1",
    "AWS_EC2_METADATA_DISABLED=true",
  ];
  const program = ["env", "-i", `HOME=${lost.directory}`, ...variables, EXECUTABLE];
  const archive = ["s3://bucket/archive", "--s3-endpoint", s3.url, "--archive-key", keyFile];

  await lost.start(0);
  const agent = lost.spawn("agent", [
    ...program,
    "backup",
    "run",
    ...archive,
    "--address",
    lost.clientAddress(0),
  ]);
  await waitFor(
    "the archive has a base",
    async () => (await raftkv(["backup", "verify", ...archive], { program })).exitCode === 0,
  );
  await lost.call(0, "kv/put", { key: btoa("greeting"), value: btoa("hello") });
  expect(await agent.stop("SIGTERM")).toMatchObject({ code: 0 });

  expect(
    await raftkv(["snapshot", "restore", ...archive, restored.stateDirectory], { program }),
  ).toMatchObject({ exitCode: 0 });
  await restored.startFrontend("--start", "3");
  await restored.leader(3);
  expect(await restored.get("greeting")).toBe("hello");
});

// The setting is the whole machine's, so only these processes are made to see it. VmData is what such a host counts.
needs("the right to mount", CAN_MOUNT).longTest.each(["aot", "jit"] as const)(
  "with vm.overcommit_memory=2, a member and a frontend of the %s build each commit less than 768 MiB",
  async (compiler) => {
    await using cluster = await Deployment.create();
    const script = 'echo 2 >strict && mount --bind strict /proc/sys/vm/overcommit_memory && exec "$@"';
    const frontend = cluster.spawn("frontend", [
      "unshare",
      "--mount",
      "sh",
      "-c",
      script,
      "sh",
      builtWith(compiler),
      "--start",
      "1",
    ]);
    await cluster.leader(1);
    await waitFor("a put succeeds", () => cluster.put("key", "v".repeat(100_000)).then(() => true));
    const pids = [frontend.pid, ...cluster.pids(0)];
    expect(pids).toHaveLength(2);
    for (const pid of pids) {
      const status = await Bun.file(`/proc/${pid}/status`).text();
      expect(Number(/VmData:\s*(\d+)/.exec(status)?.[1]) / 1024).toBeLessThan(768);
    }
  },
);
