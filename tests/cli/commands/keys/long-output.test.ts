/** Commands whose output is much larger than a pipe, with a real member. */
import { afterAll, beforeAll, expect } from "bun:test";
import { EtcdClient } from "../../../../src/client/commands/etcd-client.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { PATIENT } from "../../../harness/settings.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest, RUNS_LONG_TESTS } from "../../../long-test.ts";
import { raftkv, type Finished } from "../../raftkv-process.ts";

const SMALL_KEYS = 60_000;
const LARGE_KEYS = 60;

let cluster: Deployment;

beforeAll(async () => {
  if (!RUNS_LONG_TESTS) return;
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend("--start", "1");
  await waitFor("the cluster serves", () => cluster.put("ready", "yes").then(() => true));
  const stdin = linesOf("data/a", SMALL_KEYS, 1000) + linesOf("data/b", LARGE_KEYS, 1_000_000);
  expect((await raftkv(["import", "-", "--address", cluster.frontendAddress], { stdin })).exitCode).toBe(0);
});

afterAll(() => (RUNS_LONG_TESTS ? cluster.close() : undefined));

function linesOf(prefix: string, length: number, valueBytes: number): string {
  const value = "v".repeat(valueBytes);
  return Array.from({ length }, (_, n) => `${JSON.stringify({ key: `${prefix}${n}`, value })}\n`).join("");
}

/** Runs a script in which `raftkv` calls the cluster. */
function shell(script: string): Promise<Finished> {
  const define = `raftkv() { "${EXECUTABLE}" "$@" --address ${cluster.frontendAddress} --timeout 1m; }`;
  return raftkv([`${define}; set -o pipefail; ${script}`], {
    program: ["bash", "-c"],
    cwd: cluster.directory,
  });
}

async function peakBytes(line: string): Promise<number> {
  const args = [...line.split(" "), "--address", cluster.frontendAddress, "--timeout", "1m"];
  // A child's ru_maxrss begins at the memory of its parent, so a small process starts the command.
  const script =
    "import resource, subprocess, sys; subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL, check=True); " +
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)";
  const { exitCode, stdout } = await raftkv(args, { program: ["python3", "-c", script, EXECUTABLE] });
  expect(exitCode).toBe(0);
  return 1024 * Number(stdout);
}

longTest.each([
  "get data/ --prefix",
  "list --json",
  "history data/ --prefix",
  "export - --at now",
  "undo --all --to 1 --dry-run",
])("%s needs less memory than the 120 MB that it reads", async (line) => {
  expect((await peakBytes(line)) - (await peakBytes("get ready"))).toBeLessThan(120e6);
});

longTest.each([
  ["list", 0],
  ["list --json", 0],
  ["history data/ --prefix", 0],
  ["watch data/ --prefix --from 1", 0],
  // A script must not take a part of a backup for the whole.
  ["export -", 6],
  ["snapshot save -", 6],
])("%s ends quietly with the exit code %d when its reader has had enough", async (line, exitCode) => {
  expect(await shell(`raftkv ${line} | head -c 1 >/dev/null`)).toEqual({ exitCode, stdout: "", stderr: "" });
});

longTest(
  "a page that is too large is asked for again with fewer keys, also through a list of addresses",
  async () => {
    const addresses = `${cluster.frontendAddress},${cluster.frontendAddress.replace("127.0.0.1", "localhost")}`;
    const { exitCode, stdout } = await raftkv(["list", "data/b", "--address", addresses, "--timeout", "1m"]);
    expect([exitCode, stdout.split("\n").length]).toEqual([0, LARGE_KEYS + 1]);
  },
);

longTest("an export has the newest version of each key, in the order of a listing", async () => {
  await shell("raftkv put data/a1 changed; raftkv delete data/a2 --prefix; raftkv put data/a22 again");
  const exported = await shell("raftkv export - | cksum");
  const listed = await shell(`raftkv list --json | sed 's/,"revision":[0-9]*}$/}/' | cksum`);
  expect([exported.exitCode, exported.stdout]).toEqual([0, listed.stdout]);
});

longTest("a listing waits for its reader, and fails if its revision is compacted meanwhile", async () => {
  // The reader takes one line, and the rest only when its stdin has ended.
  const reader = 'read -r first; echo "$first"; cat <&3; wc -l';
  const script = `set -o pipefail; exec 3<&0; "$@" | { ${reader}; }`;
  const command = [EXECUTABLE, "list", "--address", cluster.frontendAddress, "--timeout", "1m"];
  const child = Bun.spawn(["bash", "-c", script, "bash", ...command], { stdin: "pipe", stderr: "pipe" });
  await child.stdout.getReader().read();
  using etcd = new EtcdClient(cluster.frontendAddress, 60_000);
  const { header } = await etcd.call("KV/Put", { key: Buffer.from("later") });
  await etcd.call("KV/Compact", { revision: header.revision });
  await child.stdin.end();
  expect(await child.stderr.text()).toMatch(/^raftkv: the listing is incomplete: .*compacted/);
  expect(await child.exited).toBe(6);
});
