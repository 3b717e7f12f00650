/** The alarms of one server, whose disk and leader the tests control. */
import { afterEach, expect, test } from "bun:test";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { FairScheduler } from "../../../src/net/grpc/server/turn-queue.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { createAlarmMethod, type AlarmContext } from "../../../src/api/etcd/cluster/alarm-service.ts";
import { ResponseHeaderEncoder } from "../../../src/api/etcd/header.ts";
import { closeAll, onCleanUp, startServer } from "../../net/grpc/serving.ts";
import { EVERY_RIGHT } from "../../api/every-right.ts";
import { EtcdApi } from "./etcd-api.ts";
import { legacyMemberId } from "../../../src/engine/storage/member-ids.ts";

afterEach(closeAll);

const NO_ALARMS = Buffer.alloc(0);

async function clientOf(diskFull: boolean, leadersAnswer: Buffer | null): Promise<EtcdApi> {
  const context: Partial<Record<keyof AlarmContext, unknown>> = {
    headerEncoder: new ResponseHeaderEncoder("cluster", 1, () => 1),
    members: { toEtcdMemberId: legacyMemberId, fromAlarmMemberId: () => null },
    machine: new KvStateMachine(),
    node: { status: () => ({ id: 1, diskFull }), health: { stallCause: null } },
    authorizer: EVERY_RIGHT,
    access: {
      waitForRestartCatchUp: async () => {},
      registerHandlerToRunOnLeader: () => async () => leadersAnswer,
    },
    hasLeader: () => true,
    queue: new FairScheduler(),
  };
  const { port } = await startServer(Object.fromEntries([createAlarmMethod(context as AlarmContext)]));
  const client = new EtcdApi(`127.0.0.1:${port}`);
  onCleanUp(() => client.close());
  return client;
}

test("P6: a full disk is an alarm, also if the leader has space", async () => {
  for (const leadersAnswer of [null, NO_ALARMS]) {
    const client = await clientOf(true, leadersAnswer);
    const alarms = [{ memberID: "2", alarm: "NOSPACE" }];
    expect(await client.call("Maintenance/Alarm")).toMatchObject({ alarms });
    expect(await client.call("Maintenance/Alarm", { alarm: "CORRUPT" })).toMatchObject({ alarms: [] });
  }
});

test("P6: a server with space tells the alarms of the leader, in its own name", async () => {
  const alarm = encodeMessage([
    [1, 1],
    [2, 1],
  ]);
  const client = await clientOf(false, encodeMessage([[2, alarm]]));
  const alarms = [{ memberID: "1", alarm: "NOSPACE" }];
  expect(await client.call("Maintenance/Alarm")).toMatchObject({ header: { member_id: "2" }, alarms });
});
