/** A real cluster under heavy load. */
import { expect } from "bun:test";
import { encodeWtf8 } from "../../../src/base/text.ts";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";

let cluster: Deployment;

beforeLongTests(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend();
  await cluster.startRaft(3);
});

afterLongTests(() => cluster.close());

longTest("I3, I4: 10,000 puts at once on one connection all get a reply, and no server ends", async () => {
  const pids = [0, 1, 2].map((id) => cluster.pids(id));
  const { id } = await cluster.leader(3);
  const value = encodeWtf8("x".repeat(100));
  const replies = await Promise.all(
    Array.from({ length: 10_000 }, (_, i) =>
      cluster.server(id).call("Put", { key: encodeWtf8(`flood-${i}`), value }, 120_000),
    ),
  );
  // On a busy machine there may be an election meanwhile.
  const expected = new Set(["OK", "OVERLOADED", "NOT_LEADER", "UNKNOWN_OUTCOME"]);
  expect(replies.map(({ code }) => code).filter((code) => !expected.has(code))).toEqual([]);
  expect([0, 1, 2].map((server) => cluster.pids(server))).toEqual(pids);
  await cluster.put("after the flood", "value");
});

longTest(
  "`raftkv bench` through the frontend writes its own keys, and leaves only those of others",
  async () => {
    const flags = ["--reads", "0.5", "--duration", "1", "--keys", "100", "--warm-up", "0", "--timeout", "60"];
    await cluster.put("bench/1", "mine");
    const { stdout } = await cluster.run("bench", ...flags, "--json");
    const { puts, gets, settings } = JSON.parse(stdout);
    expect([puts.count > 0, gets.count > 0]).toEqual([true, true]);
    const history = await cluster.run("history", `${settings.keyPrefix}99`, "--json");
    expect(JSON.parse(history.stdout.split("\n")[0] ?? "").value).toHaveLength(256);
    expect((await cluster.run("list", "bench/")).stdout).toBe("bench/1\tmine\n");
  },
);

longTest(
  "F7: `raftkv bench` follows the leader after a failure, counts the election, and ends on Ctrl-C",
  async () => {
    const { lastLogIndex } = await cluster.leader(3);
    const addresses = [0, 1, 2].map((server) => cluster.server(server).address);
    const flags = ["--servers", addresses.join(","), "--rate", "200", "--duration", "600", "--warm-up", "0"];
    const child = Bun.spawn([EXECUTABLE, "bench", ...flags, "--json"], { stdout: "pipe", stderr: "pipe" });
    await waitFor("100 puts", async () => (await cluster.leader(3)).lastLogIndex > lastLogIndex + 100);
    await cluster.kill([(await cluster.leader(3)).id]);
    const next = await cluster.leader(3);
    await waitFor("100 puts on the next leader", async () => {
      return (await cluster.leader(3)).lastLogIndex > next.lastLogIndex + 100;
    });
    child.kill("SIGINT");
    const [stdout, stderr] = await Promise.all([child.stdout.text(), child.stderr.text()]);
    expect([await child.exited, stderr]).toEqual([130, ""]);
    expect(JSON.parse(stdout).elections).toBeGreaterThan(0);
  },
);
