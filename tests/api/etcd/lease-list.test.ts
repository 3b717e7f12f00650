import { afterEach, expect, test } from "bun:test";
import type { EtcdContext } from "../../../src/api/etcd/context.ts";
import { leaseService } from "../../../src/api/etcd/lease/lease-service.ts";
import { GrpcError } from "../../../src/net/grpc/status.ts";
import { FairScheduler } from "../../../src/net/grpc/server/turn-queue.ts";
import { RPC } from "../../../src/net/methods.ts";
import { systemClock } from "../../../src/net/system-clock.ts";
import { call, closeAll, newClient, startServer } from "../../net/grpc/serving.ts";

afterEach(closeAll);

const refuse = (state: string) => () => Promise.reject(new GrpcError(7, state));

/** Returns the state by which the rights to LeaseLeases are checked. */
async function checkedBy(isApplying: boolean, isEnabled: boolean): Promise<string | undefined> {
  const context = {
    clock: systemClock,
    queue: new FairScheduler(),
    machine: { isApplying },
    authorizer: { isAuthEnabled: isEnabled },
    access: {
      registerHandlerToRunOnLeader: () => {},
      waitForRestartCatchUp: async () => {},
      prepareSerializableRead: refuse("local"),
      prepareLinearizableRead: refuse("whole"),
    },
  };
  const { port } = await startServer(Object.fromEntries(leaseService(context as unknown as EtcdContext)));
  return (await call(newClient(port), RPC.Lease.LeaseLeases.path)).error?.message;
}

test("C10: the rights to list leases are not checked by the keys that a half-applied entry has left them", async () => {
  expect(await checkedBy(true, true)).toBe("whole");
  expect([await checkedBy(false, true), await checkedBy(true, false)]).toEqual(["local", "local"]);
});
