import { expect, test } from "bun:test";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { etcdError } from "../../../../src/net/wire/etcd-errors.ts";
import { fenceAlarmMemberId } from "../../../../src/standby/rpc/fence.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EtcdApi, failure } from "../../../conformance/any-etcd/etcd-api.ts";
import { longTest } from "../../../long-test.ts";
import { closeAll, startServer } from "../../../net/grpc/serving.ts";
import { failureLine } from "../../command-answer.ts";
import { raftkv } from "../../raftkv-process.ts";

const put = (source: Deployment) => source.call(0, "kv/put", { key: btoa("k") });
const fence = (source: Deployment, ...flags: readonly string[]) =>
  raftkv(["follow", "fence", source.clientUrl(0), ...flags]);
const raiseAlarm = (source: Deployment, id: bigint) =>
  source.call(0, "maintenance/alarm", { action: "ACTIVATE", alarm: "CORRUPT", memberID: String(id) });
const refused = (text: string) => ({ exitCode: 1, stdout: "", stderr: expect.stringContaining(text) });

longTest("follow fence asks first, and stops writes until --abort, also across a restart", async () => {
  await using source = await Deployment.create({ style: "etcd" });
  expect(await fence(source, "--yes")).toEqual(refused("Check that it runs"));
  await source.start(0);
  expect(await fence(source, "--abort")).toMatchObject({
    exitCode: 0,
    stdout: "The source is not fenced.\n",
  });
  expect(await fence(source)).toEqual(refused("nothing was changed: go on with --yes"));
  await put(source);

  const plan = expect.stringContaining(`The cluster at ${source.clientAddress(0)} will refuse all writes`);
  expect(await fence(source, "--yes")).toEqual({
    exitCode: 0,
    stdout: "The source is fenced.\n",
    stderr: plan,
  });
  await source.kill([0]);
  await source.start(0);
  await expect(put(source)).rejects.toThrow("corrupt cluster");
  expect(await source.call(0, "kv/range", { key: btoa("k") })).toMatchObject({ count: "1" });
  expect(JSON.parse((await fence(source, "--yes", "--json")).stdout)).toEqual({
    plan: [plan, expect.stringContaining(`follow fence ${source.clientAddress(0)} --abort`)],
    outcome: "The source is fenced.",
  });

  expect(await fence(source, "--abort")).toMatchObject({ exitCode: 0, stdout: "The fence is lifted.\n" });
  expect(await put(source)).toMatchObject({ header: { revision: "3" } });
});

longTest(
  "follow fence lifts the fence of a standby only with --yes, and never another alarm CORRUPT",
  async () => {
    await using source = await Deployment.create({ style: "etcd" });
    await source.start(0);
    await raiseAlarm(source, fenceAlarmMemberId("a standby"));
    expect(await fence(source, "--yes")).toEqual(refused("is fenced for another standby"));
    expect(await fence(source, "--abort")).toEqual(refused("both clusters take writes"));
    await expect(put(source)).rejects.toThrow("corrupt cluster");
    expect((await fence(source, "--abort", "--yes")).exitCode).toBe(0);
    await put(source);

    await raiseAlarm(source, 4711n);
    expect(await fence(source, "--yes")).toEqual(refused("its data may be wrong"));
    expect(await fence(source, "--abort", "--yes")).toEqual(refused("still has an alarm CORRUPT"));
    await expect(put(source)).rejects.toThrow("corrupt cluster");
  },
);

longTest(
  "Y9: only follow lifts its fence, also at a frontend and after a restart, and other alarms end as ever",
  async () => {
    await using source = await Deployment.create();
    await source.startFrontend();
    await source.startRaft(1);
    const fenceAtFrontend = (...flags: readonly string[]) =>
      raftkv(["follow", "fence", source.frontendAddress, "--yes", ...flags]);
    const client = new EtcdApi(source.frontendAddress);
    source.defer(() => client.close());
    const setAlarm = (action: string, id: bigint) =>
      client.call("Maintenance/Alarm", { action, alarm: "CORRUPT", memberID: String(id) });
    const id = fenceAlarmMemberId("");

    expect((await fenceAtFrontend()).exitCode).toBe(0);
    await source.checkpoint(0);
    await source.kill([0]);
    await source.startServer(0);
    await source.leader(1);
    // Raising the alarm again does not take its protection away.
    await setAlarm("ACTIVATE", id);
    expect(await failure(setAlarm("DEACTIVATE", id))).toMatch(/^9 .*raftkv follow fence SOURCE --abort/);
    await setAlarm("ACTIVATE", 4711n);
    await setAlarm("DEACTIVATE", 4711n);
    await expect(put(source)).rejects.toThrow("corrupt cluster");
    expect(await fenceAtFrontend("--abort")).toMatchObject({ exitCode: 0, stdout: "The fence is lifted.\n" });
    await put(source);

    // These are the calls of follow in release 0.8.
    await setAlarm("ACTIVATE", id);
    await setAlarm("DEACTIVATE", id);
    await put(source);
  },
);

test("follow fence fails if the source accepts the alarm and still takes writes, as etcd 3.5 can", async () => {
  await using _ = { [Symbol.asyncDispose]: closeAll };
  const succeed = createUnaryMethod((_request, call) => {
    call.send(frameMessage(Buffer.alloc(0)));
    call.end();
  });
  const { port } = await startServer({
    "/etcdserverpb.KV/Range": succeed,
    "/etcdserverpb.Auth/Authenticate": createUnaryMethod((_request, call) =>
      call.fail(etcdError("authentication is not enabled")),
    ),
    "/etcdserverpb.Cluster/MemberList": succeed,
    "/etcdserverpb.Maintenance/Status": succeed,
    "/etcdserverpb.Maintenance/Alarm": succeed,
    "/etcdserverpb.Lease/LeaseRevoke": createUnaryMethod((_request, call) =>
      call.fail(etcdError("requested lease not found")),
    ),
  });
  expect(await raftkv(["follow", "fence", `127.0.0.1:${port}`, "--yes"])).toEqual(
    refused("the fence has no effect"),
  );
});

test.each([[[]], [["127.0.0.1:port"]]])("follow fence refuses the source %j", async (args) => {
  expect(await failureLine(["follow", "fence", ...args, "--yes"])).toContain("SOURCE");
});
