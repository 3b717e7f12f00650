import { expect, test } from "bun:test";
import { LoadTables } from "../../../src/api/load/load-tables.ts";
import { RpcServer, type Handlers } from "../../../src/api/rpc-server.ts";
import type { ClusterStatus, SeriesReply } from "../../../src/net/wire/wire.ts";
import { failureLine, runCommand } from "../../cli/command-answer.ts";
import { freePort } from "../../cli/fake-frontend.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

async function serve(handlers: Handlers<"Load">): Promise<AsyncDisposable & { readonly address: string }> {
  const [server, port] = [new RpcServer(), await freePort()];
  server.addService("Load", handlers);
  await server.listen(["127.0.0.1"], port);
  return { address: `127.0.0.1:${port}`, [Symbol.asyncDispose]: () => server.close() };
}

test("the present of a release that ignores the time is not shown as the past", async () => {
  await using old = await serve({
    Top: async () => ({ windowMs: 5000, ...new LoadTables().shrinkAndExportForMerging(), members: [] }),
    Series: async () => ({}),
  });
  expect(await failureLine(["top", "--at", "10m ago", "--address", old.address])).toContain("is too old");
});

longTest("a member reports the series, the past load and the round trips of the cluster", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.bootstrap([0, 1]);
  const call = async <Reply>(n: number, path: string, args: object = {}): Promise<Reply> =>
    (
      await fetch(`${cluster.clientUrl(n)}/v3/${path}`, { method: "POST", body: JSON.stringify(args) })
    ).json() as Promise<Reply>;
  await call(0, "kv/put", { key: btoa("/busy/key") });
  let timeMs: number | undefined;
  for (; timeMs === undefined; await Bun.sleep(200)) {
    const { members } = await call<SeriesReply>(1, "raftkv/Series");
    timeMs = members.flatMap(({ points }) => points).find(({ writes }) => writes === 1)?.timeMs;
  }
  // A call at the very end of a step can count for the load of the next one.
  let shown = "";
  for (let next = 0; !shown.includes("/busy/"); next = 5000 - next, await Bun.sleep(200)) {
    const at = new Date(Math.min(Date.now(), timeMs + next)).toISOString();
    shown = String(
      (await runCommand(["top", "--at", at, "--address", cluster.clientAddress(1)])).output.stdout,
    );
  }
  expect(shown).toStartWith("The minute from");
  const { members } = await waitFor("both members report their round trip", async () => {
    const status = await call<ClusterStatus>(1, "raftkv/Status");
    return status.members.every(({ server }) => server?.roundTrips.length === 1) && status;
  });
  expect(members[0]?.server?.uptimeMs).toBeGreaterThan(0);
});
