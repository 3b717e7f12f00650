import { expect } from "bun:test";
import { Deployment } from "../../../harness/deployment.ts";
import type { LoggedProcess } from "../../../harness/processes.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { loggedTimesMs } from "../../logged-times.ts";
import { raftkv } from "../../raftkv-process.ts";

/** Runs a command that needs the rights of root at the source, and changes nothing. Resolves to its output. */
async function reach(source: Deployment, ...flags: readonly string[]): Promise<string> {
  const { stdout, stderr } = await raftkv(["follow", "fence", source.clientAddress(0), "--abort", ...flags], {
    cwd: source.directory,
  });
  return stdout + stderr;
}

const REACHED = "The source is not fenced.\n";

async function enableAuthentication(source: Deployment): Promise<void> {
  await source.call(0, "auth/user/add", { name: "root", password: "se:cret" });
  await source.call(0, "auth/user/grant", { user: "root", role: "root" });
  await source.call(0, "auth/enable", {});
}

longTest("the source is called with the certificate of --source-tls or --source-cert", async () => {
  await using source = await Deployment.create({ style: "etcd", tls: true });
  await source.start(0);
  await enableAuthentication(source);
  const ca = "--source-cacert=root/ca.crt";
  expect(await reach(source, "--source-tls=root")).toBe(REACHED);
  expect(await reach(source, ca, "--source-cert=root/tls.crt", "--source-key=root/tls.key")).toBe(REACHED);
  expect(await reach(source, "--source-tls=guest")).toContain("give the rights of root");
  expect(await reach(source, ca)).toContain("--source-cert");
  expect(await reach(source)).toContain("only connections with TLS");
});

longTest("the source is called as --source-user, with the password in the flag or in a file", async () => {
  await using source = await Deployment.create({ style: "etcd" });
  await source.start(0);
  await enableAuthentication(source);
  await Bun.write(`${source.directory}/password`, "se:cret\nanother line\n");
  expect(await reach(source, "--source-user=root:se:cret")).toBe(REACHED);
  expect(await reach(source, "--source-user=root", "--source-password-file=password")).toBe(REACHED);
  expect(await reach(source, "--source-user=root:wrong")).toContain("authentication failed");
  expect(await reach(source)).toContain("give the rights of root with --source-user");
});

const EQUAL = "the standby equals the source";

/** Starts two clusters of one member. Member 0 is the source, and has two pages of keys to compare. */
async function startSides(clusters: Deployment): Promise<void> {
  await Promise.all([clusters.start(0), clusters.start(1)]);
  const put = (key: string) => clusters.call(0, "kv/put", { key: btoa(key), value: btoa("v".repeat(1024)) });
  await Promise.all(Array.from({ length: 40 }, (_, n) => put(`k${n}`)));
}

function follow(clusters: Deployment, ...flags: readonly string[]): LoggedProcess {
  const sides = [clusters.clientUrl(0), "--address", clusters.clientAddress(1)];
  return clusters.spawn("agent", ["env", "TMPDIR=missing", EXECUTABLE, "follow", "run", ...sides, ...flags]);
}

longTest("--temp-dir replaces TMPDIR, and --compare-every and --compare-rate pace comparisons", async () => {
  await using clusters = await Deployment.create({ style: "etcd" });
  await startSides(clusters);
  expect(await follow(clusters).ended).toEqual({ code: 1, output: expect.stringContaining("missing") });
  const agent = follow(
    clusters,
    "--temp-dir=.",
    "--compare-every=1s",
    "--compare-rate=16KiB",
    "--log-level=debug",
  );
  await waitFor("two comparisons", () => loggedTimesMs(agent.output(), EQUAL).length >= 2);
  const [firstMs = 0, secondMs = 0] = loggedTimesMs(agent.output(), EQUAL);
  // The pause takes one second, and the first page of 16 values more than another one.
  expect(secondMs - firstMs).toBeGreaterThan(2000);
});

longTest("a comparison ends with --compare-rate=0", async () => {
  await using clusters = await Deployment.create({ style: "etcd" });
  await startSides(clusters);
  const agent = follow(clusters, "--temp-dir=.", "--compare-rate=0");
  expect(await agent.readyOrEnded("the comparison", () => agent.output().includes(EQUAL))).toBeNull();
});

longTest.each([
  ["--source-password-file=p", 2, "--source-password-file needs --source-user"],
  ["--source-user=root", 1, "with --source-password-file"],
  ["--source-user=root --source-password-file=missing", 1, "for the source: "],
  ["--source-tls=missing", 1, "for the source: "],
  ["--source-tls=a --source-cacert=b", 2, "--source-tls and --source-cacert exclude each other"],
  ["--source-cert=a", 2, "--source-cert and --source-key belong together"],
  ["--compare-rate=fast", 2, "--compare-rate"],
  ["--compare-every=5", 2, "--compare-every"],
  ["--temp-dir=missing", 1, "missing"],
])("follow run refuses %s", async (flags, exitCode, text) => {
  await using unstarted = await Deployment.create({ style: "etcd" });
  const sides = [unstarted.clientAddress(0), "--address", unstarted.clientAddress(1)];
  const { code, stderr } = await unstarted.run("follow", "run", ...sides, ...flags.split(" "));
  expect(stderr).toContain(text);
  expect(code).toBe(exitCode);
});
