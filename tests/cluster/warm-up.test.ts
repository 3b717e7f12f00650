/** The warm-up in real processes (P23). */
import { expect, setDefaultTimeout } from "bun:test";
import { join } from "node:path";
import { Deployment } from "../harness/deployment.ts";
import { waitFor } from "../harness/waiting.ts";
import { longTest } from "../long-test.ts";

setDefaultTimeout(300_000);

const WARM = ["env", "RAFTKV_WARM_UP=1"];
const ALL_KEYS = { key: btoa("\0"), range_end: btoa("\0") };

function untilWarm(cluster: Deployment): Promise<unknown> {
  return waitFor("the warm-up ends", () => cluster.process(0).output().includes("the warm-up has ended"));
}

longTest("P23: the warm-up leaves no trace in system calls, data, metrics or the log", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const tracePath = join(cluster.directory, "trace");
  const tracer = ["strace", "-D", "-f", "--seccomp-bpf", "-o", tracePath, "-e", "trace=%file,bind,connect"];
  const member = await cluster.start(0, { prefix: [...WARM, ...tracer] });
  await untilWarm(cluster);
  const get = async (path: string): Promise<string> => (await fetch(cluster.clientUrl(0) + path)).text();

  const trace = await Bun.file(tracePath).text();
  const ports = new Set(Array.from(trace.matchAll(/htons\((\d+)\)/g), ([, port]) => port));
  expect(ports).toEqual(new Set([cluster.clientUrl(0), cluster.peerUrl(0)].map((url) => new URL(url).port)));
  expect(trace).toContain("server_");
  expect(trace).not.toMatch(/"\/scratch(?:"|\/(?:server_|secret|users_))/);

  const metrics = await get("/metrics");
  expect(metrics).toContain("\netcd_mvcc_put_total 0\n");
  expect(metrics).not.toMatch(/etcdserverpb.*\} [1-9]/);
  expect(member.output().match(/"serving"/g)).toHaveLength(1);
  expect(await cluster.call(0, "kv/range", ALL_KEYS)).toEqual({
    header: expect.objectContaining({ revision: "1" }),
  });
  expect(await get("/readyz")).toBe("ok\n");
});

longTest("a member serves and stops during its warm-up, and keeps what it has acknowledged", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const member = await cluster.start(0, { prefix: WARM });
  // These values share the pools of buffers with those of the warm-up.
  const kvs = Array.from("abcdefghij", (letter) => ({ key: btoa(letter), value: btoa(letter.repeat(4096)) }));
  for (const put of kvs) await cluster.call(0, "kv/put", put);
  expect(await member.stop("SIGTERM")).toMatchObject({
    code: 0,
    output: expect.stringContaining("the warm-up has ended"),
  });

  await cluster.start(0, { prefix: WARM });
  await untilWarm(cluster);
  expect(await cluster.call(0, "kv/range", ALL_KEYS)).toMatchObject({ kvs });
});
