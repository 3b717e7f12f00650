import { expect, mock, test } from "bun:test";
import type { ServerCall } from "../../src/net/grpc/server/server-call.ts";
import type { GrpcServerOptions } from "../../src/net/grpc/server/server.ts";
import { RPC } from "../../src/net/methods.ts";
import { etcdError } from "../../src/net/wire/etcd-errors.ts";
import { ClientGate } from "../../src/server/client-gate.ts";

const { path } = RPC.Maintenance.Defragment;

test.each([
  ["is served if its caller still has the right", true, "served"],
  ["is refused if its caller has lost the right meanwhile", false, "etcdserver: permission denied"],
])("a held call %s", async (_, keepsRight, expected) => {
  const hold = Promise.withResolvers<boolean>();
  const outcome = Promise.withResolvers<string>();
  const method = mock(() => outcome.resolve("served"));
  let hasRight = true;
  const authorize = (): void => {
    if (!hasRight) throw etcdError("permission denied");
  };
  const port = { methods: new Map([[path, method]]), authorize } as unknown as GrpcServerOptions;
  const call = { fail: ({ message }: Error) => outcome.resolve(message) } as unknown as ServerCall;
  const gate = new ClientGate();
  gate.delayCallsUntil(hold.promise);
  gate.wrapMethodsToWaitAtGate(port).get(path)?.(call);
  expect(method).not.toHaveBeenCalled();
  hasRight = keepsRight;
  hold.resolve(true);
  expect(await outcome.promise).toBe(expected);
  expect(method).toHaveBeenCalledTimes(Number(keepsRight));
});
