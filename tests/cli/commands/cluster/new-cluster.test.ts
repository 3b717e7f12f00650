import { $ } from "bun";
import { expect, test } from "bun:test";
import { encodeWtf8 } from "../../../../src/base/text.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { PATIENT } from "../../../harness/settings.ts";
import { runCommand } from "../../command-answer.ts";
import { fakeFrontend } from "../../fake-frontend.ts";
import { raftkvAtTerminal } from "../../terminal-session.ts";
import { longTest } from "../../../long-test.ts";

const OLD_FILES = "/state/cluster.replaced-now";

/** Serves a frontend that records the calls that create a cluster. */
async function recordingFrontend(hasCluster: boolean) {
  const calls: string[] = [];
  const frontend = await fakeFrontend({
    Status: async () =>
      hasCluster
        ? {
            clusterId: "c",
            members: [
              { id: 0, address: "a:1", voter: true, reachable: false, supervised: true, server: null },
            ],
          }
        : { code: "NO_CLUSTER", error: "no cluster" },
    async StartRaft({ arg }) {
      calls.push(`StartRaft ${arg}`);
      return {};
    },
    async EraseCluster({ arg }) {
      calls.push(`EraseCluster ${arg}`);
      return {};
    },
    async NewCluster({ arg }) {
      calls.push(`NewCluster ${arg}`);
      return { value: encodeWtf8(hasCluster ? OLD_FILES : "") };
    },
  });
  return { ...frontend, calls, args: (line: string) => [...line.split(" "), "--address", frontend.address] };
}

test.each([
  ["new-cluster 3", false, ["NewCluster 3"]],
  ["new-cluster 3", true, []],
  ["new-cluster 3 --erase", true, ["EraseCluster 3"]],
  ["new-cluster 3 --erase=false", true, []],
  ["new-cluster 3 --erase=no", true, []],
  ["new-cluster 3 --no-erase", true, []],
  ["new-cluster 3 --erase --set-aside", true, []],
  ["new-cluster 3 --set-aside --yes", true, ["NewCluster 3"]],
  ["start 2 --yes", true, ["NewCluster 2"]],
])("%s, with a cluster: %p, calls %j", async (line, hasCluster, calls) => {
  await using frontend = await recordingFrontend(hasCluster);
  const { exitCode } = await runCommand(frontend.args(line));
  expect([frontend.calls, exitCode === 0]).toEqual([calls, calls.length > 0]);
});

test("at a terminal, start asks before it replaces a cluster", async () => {
  await using frontend = await recordingFrontend(true);
  const refused = await raftkvAtTerminal(frontend.args("start 2"), ["\n"], import.meta.dir);
  expect(refused.shown).toContain('run "raftkv start-server 2"');
  expect([refused.exitCode, frontend.calls]).toEqual([1, []]);
  const accepted = await raftkvAtTerminal(frontend.args("start 2"), ["y\n"], import.meta.dir);
  expect(accepted.shown).toContain(`the data of the previous cluster is in ${OLD_FILES}`);
  expect(frontend.calls).toEqual(["NewCluster 2"]);
});

longTest(
  "in a script, start sets the data aside, and the commands that it prints bring the data back",
  async () => {
    const cluster = await Deployment.create({ settings: PATIENT });
    await using _ = { [Symbol.asyncDispose]: () => cluster.close() };
    await cluster.startFrontend();
    await cluster.startRaft(1);
    await cluster.put("greeting", "hello");
    const { code, stderr } = await cluster.run("start", "1");
    expect([code, await cluster.get("greeting")]).toEqual([0, null]);
    await cluster.stopFrontend("SIGTERM");
    await $`sh -ec ${(stderr.match(/^ {2}mv .*$/gm) ?? []).join("\n")}`;
    await cluster.startFrontend("--start", "1");
    expect(await cluster.get("greeting")).toBe("hello");
  },
);
