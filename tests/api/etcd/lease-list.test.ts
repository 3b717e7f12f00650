import { expect, test } from "bun:test";
import type { EtcdContext } from "../../../src/api/etcd/context.ts";
import { leaseService } from "../../../src/api/etcd/lease/lease-service.ts";
import { GrpcError } from "../../../src/net/grpc/status.ts";
import { FairScheduler } from "../../../src/net/grpc/server/turn-queue.ts";
import { RPC } from "../../../src/net/methods.ts";
import { SimServerCall } from "../../../src/sim/world/rpc/served-call.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

const refuse = (state: string) => () => Promise.reject(new GrpcError(7, state));

/** Returns the state by which the rights to LeaseLeases are checked. */
async function checkedBy(isApplying: boolean, isEnabled: boolean): Promise<string> {
  const clock = new VirtualClock();
  const context = {
    clock,
    queue: new FairScheduler(clock),
    machine: { isApplying },
    authorizer: { isAuthEnabled: isEnabled },
    access: {
      registerHandlerToRunOnLeader: () => {},
      waitForRestartCatchUp: async () => {},
      prepareSerializableRead: refuse("local"),
      prepareLinearizableRead: refuse("whole"),
    },
  };
  const methods = new Map(leaseService(context as unknown as EtcdContext));
  const request = {
    path: RPC.Lease.LeaseLeases.path,
    message: Buffer.alloc(0),
    metadata: [],
    timeoutMs: null,
  };
  const { promise, resolve } = Promise.withResolvers<Buffer | GrpcError>();
  new SimServerCall(clock, {}, request, resolve).serve({
    methods,
    http: () => new Response(),
    maxMessageBytes: 0,
  });
  await clock.advance(1);
  return ((await promise) as GrpcError).message;
}

test("C10: the rights to list leases are not checked by the keys that a half-applied entry has left them", async () => {
  expect(await checkedBy(true, true)).toBe("whole");
  expect([await checkedBy(false, true), await checkedBy(true, false)]).toEqual(["local", "local"]);
});
