/** A frontend with --servers: it routes to servers that were started by hand, and starts none. */
import { expect } from "bun:test";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { readBackupFile } from "../../../src/backup/backup-file.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import type { RaftKvError } from "../../../src/base/errors.ts";
import type { Metadata } from "../../../src/net/grpc/metadata.ts";
import type { GenericResponse } from "../../../src/net/wire/wire.ts";
import { RELAY_HEADER } from "../../../src/routing/writes/call-ids.ts";
import { EtcdApi } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { SteadyLoad } from "../load/steady-load.ts";
import { waitFor } from "../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";

const RETRY_IDS = { routerId: 7, routerCall: 1, routerPending: 1 };

let cluster: Deployment;

beforeLongTests(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.bootstrap([0, 1, 2]);
  await cluster.startFrontend("--servers", cluster.address(2));
});

afterLongTests(() => cluster.close());

longTest(
  "F7: one address is enough to find all servers, and no call fails when the leader is stopped",
  async () => {
    const clients = new SteadyLoad(cluster);
    await clients.waitForMore(50);
    const { id } = await cluster.leader(3);
    await cluster.stop([id]);
    await clients.waitForMore(50);
    expect(await cluster.tryStart(id)).toBeNull();
    await clients.stop();
    expect(clients.failures).toEqual([]);
  },
);

longTest("a follower forwards a frontend's write on request, and the write takes effect once", async () => {
  const follower = ((await cluster.leader(3)).id + 1) % 3;
  const put = (value: string, metadata: Metadata): Promise<GenericResponse | RaftKvError> => {
    const request = { key: Buffer.from("relayed"), value: Buffer.from(value), ...RETRY_IDS };
    return new Promise((done) => cluster.server(follower).send("Put", request, 20_000, done, metadata));
  };
  expect(await put("first", [])).toMatchObject({ code: "NOT_LEADER" });
  expect(await put("first", [[RELAY_HEADER, "1"]])).toMatchObject({ success: true });
  await cluster.put("relayed", "second");
  expect(await put("first", [[RELAY_HEADER, "1"]])).toMatchObject({ success: true });
  expect(await cluster.get("relayed")).toBe("second");
});

longTest("L4: without a majority it serves local reads and local snapshots, and no other reads", async () => {
  await cluster.put("k", "v");
  await waitFor("server 0 has the value", async () => (await cluster.getOn(0, "k")) === "v");
  await cluster.kill([1, 2]);
  expect(await cluster.run("get", "k", "--consistency", "local")).toMatchObject({ code: 0, stdout: "v" });
  const client = new EtcdApi(cluster.frontendAddress);
  const snapshot = client
    .snapshot()
    .catch(String)
    .finally(() => client.close());
  expect(await cluster.run("get", "k", "--timeout", "1")).toMatchObject({ code: 3, stdout: "" });
  expect(await snapshot).toContain("--consistency local");
  expect(await cluster.run("snapshot", "save", "backup", "--consistency", "local")).toMatchObject({
    code: 0,
  });
  await using backup = await readBackupFile(new OsFileSystem(), join(cluster.directory, "backup"));
  expect(backup.state.store.get("k")?.value).toBe("v");
  for (const id of [1, 2]) expect(await cluster.tryStart(id)).toBeNull();
});

longTest("M5, F4: it removes a member, and stops no server, not even when it ends", async () => {
  const { id } = await cluster.leader(3);
  expect(await cluster.run("member", "remove", String(id))).toMatchObject({ code: 0 });
  expect(await cluster.get("k")).toBe("v");
  expect(await cluster.run("start-server", String(id))).toMatchObject({ code: 6 });
  expect(await cluster.stopFrontend("SIGTERM")).toBe(0);
  for (const server of [0, 1, 2]) expect(cluster.pids(server)).toHaveLength(1);
});

longTest("after a restore, check advises restarting the frontend, which then serves", async () => {
  await using restored = await Deployment.create({ style: "etcd" });
  const backup = join(restored.directory, "backup");
  const servers = [
    "--servers",
    restored.clientAddress(0),
    "--port",
    restored.frontendAddress.split(":")[1] ?? "",
  ];
  const check = () => restored.run("check", "--address", restored.frontendAddress);
  await restored.start(0);
  await restored.startFrontend(...servers);
  await restored.put("k", "v");
  await restored.run("snapshot", "save", backup, "--address", restored.clientAddress(0));
  await restored.stop([0]);
  rmSync(restored.dataDirectory(0), { recursive: true });
  await restored.start(0, { flags: ["--restore", backup] });
  const { stdout } = await waitFor("check sees the other cluster", async () => {
    const result = await check();
    return result.stdout.includes("answers at") && result;
  });
  expect(stdout).toContain("restart the frontend");
  expect(stdout).not.toMatch(/stop that process|--force-new-cluster/);
  await restored.stopFrontend("SIGTERM");
  await restored.startFrontend(...servers);
  expect(await restored.get("k")).toBe("v");
});
