import { describe, expect } from "bun:test";
import { join } from "node:path";
import { connect } from "../../../../src/client/sdk/index.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { certificateIn } from "../../../harness/issued-certificates.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { runTasks, RUNTIMES } from "./runtimes.ts";
import { startSlowProxy } from "./slow-proxy.ts";

const timeoutMs = 60_000;

/** Prints a port whose backlog is full, so that the kernel drops every further attempt to connect. */
const DROPPING_PORT = `
import signal, socket
server = socket.create_server(("127.0.0.1", 0), backlog=0)
first = socket.create_connection(server.getsockname())
print(server.getsockname()[1], flush=True)
signal.pause()`;

describe.each([...RUNTIMES])("on %s", (runtime) => {
  longTest("a process exits after close(), while a member drops packets or is paused under TLS", async () => {
    await using cluster = await Deployment.create({ style: "etcd", tls: true });
    const { pid } = await cluster.start(0);
    const dropping = cluster.spawn("dropping", ["python3", "-c", DROPPING_PORT]);
    const port = await waitFor("a port", () => Number(dropping.output()) || null);
    const endpoints = cluster.clientAddress(0);
    const tls = certificateIn(join(cluster.directory, "root"));
    const results = await runTasks(cluster, runtime, [
      { endpoints: [endpoints, `127.0.0.1:${port}`], tls, timeoutMs },
      { endpoints, tls, timeoutMs, action: "pauseAndPut", pid },
      { endpoints, tls, timeoutMs: 500 },
    ]);
    expect(results.map((result) => result.split(":")[0])).toEqual(["ok", "unknownOutcome", "unavailable"]);
  });

  longTest(
    "1 MB is written and read at 2 Mbit/s, and a client that is left open lets the process exit",
    async () => {
      await using cluster = await Deployment.create({ style: "etcd" });
      await cluster.start(0);
      using proxy = await startSlowProxy(cluster.clientAddress(0), { kilobits: 2000 });
      const results = await runTasks(cluster, runtime, [
        { endpoints: proxy.address, timeoutMs, action: "putLarge" },
        { endpoints: proxy.address, timeoutMs, action: "getLarge", staysOpen: true },
      ]);
      expect(results).toEqual(["ok", "ok"]);
    },
  );
});

longTest("a large answer does not need a round trip for every 64 KiB", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
  using proxy = await startSlowProxy(cluster.clientAddress(0), { roundTripMs: 50 });
  await using kv = await connect({ endpoints: proxy.address, timeoutMs });
  await kv.put("large", "v".repeat(1_000_000));
  await waitFor("more than four small windows on the link", async () => {
    await kv.get("large");
    return proxy.maxAnswerBytesInFlight > 256 * 1024;
  });
});
