import { expect } from "bun:test";
import { EtcdClient } from "../../../../src/client/commands/etcd-client.ts";
import { startCluster } from "../../../../src/client/sdk/testing/index.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";

function start(...args: readonly string[]) {
  const child = Bun.spawn([EXECUTABLE, ...args], { stdin: "pipe", stdout: "pipe", stderr: "pipe" });
  const started = { child, output: "", [Symbol.dispose]: () => child.kill() };
  void child.stdout.pipeTo(
    new WritableStream({ write: (bytes) => void (started.output += Buffer.from(bytes)) }),
  );
  return started;
}

longTest("with several addresses, calls, watch and lock survive the death of their member", async () => {
  await using cluster = await startCluster({ members: 3, executable: EXECUTABLE });
  const at = ["--address", cluster.endpoints.join()];
  using etcd = new EtcdClient(cluster.endpoints, 60_000);
  const put = (value: string) => etcd.call("KV/Put", { key: Buffer.from("k"), value: Buffer.from(value) });
  await put("a");
  using watch = start("watch", "k", "--from", "1", ...at);
  using lonely = start("watch", "k", "--from", "1", "--address", String(cluster.endpoints[0]));
  using lock = start("lock", "door", ...at, "--", "sh", "-c", "echo held; cat");
  await waitFor("all have begun", () => [watch, lonely, lock].every(({ output }) => output !== ""));
  await cluster.kill(0);
  await put("b");
  await waitFor("the watch continues", () => watch.output.includes("b"));
  expect(watch.output).toBe("2\tput\tk\ta\n4\tput\tk\tb\n");
  expect(await lonely.child.exited).toBe(3);
  expect(await lonely.child.stderr.text()).toMatch(/continue with --from [34]\n/);
  await lock.child.stdin.end();
  expect(await lock.child.exited).toBe(0);
  const queue = { key: Buffer.from("door/"), range_end: Buffer.from("door0") };
  expect((await etcd.call("KV/Range", queue)).kvs).toEqual([]);
});

longTest("a member without a leader serves a watch", async () => {
  await using cluster = await startCluster({ members: 2, executable: EXECUTABLE });
  const address = String(cluster.endpoints[0]);
  expect(await start("put", "k", "v", "--address", address).child.exited).toBe(0);
  await cluster.kill(1);
  using watch = start("watch", "k", "--from", "1", "--address", address);
  await waitFor("the change is printed", () => watch.output === "2\tput\tk\tv\n");
});
