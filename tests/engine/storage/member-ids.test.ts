import { expect, test } from "bun:test";
import {
  etcdMemberIdOf,
  NO_INHERITED_ETCD_IDS,
  serverIdOfAlarmMember,
} from "../../../src/engine/storage/member-ids.ts";

test.each([null, NO_INHERITED_ETCD_IDS])(
  "the member of an alarm is found only by its id or its small id (long ids: %j)",
  (longIds) => {
    const cluster = { clusterId: "one", longIds };
    const ids = [etcdMemberIdOf(cluster, 2), 3n, 1n, 0n, 4n];
    expect(ids.map((id) => serverIdOfAlarmMember(cluster, [0, 1, 2], id))).toEqual([2, 2, 0, null, null]);
  },
);
