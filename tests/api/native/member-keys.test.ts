import { expect, test } from "bun:test";
import type { NativeKeyValueServiceContext } from "../../../src/api/native/key-value-service.ts";
import { createMemberKeyHandlers } from "../../../src/api/native/member-keys.ts";
import type { CallContext } from "../../../src/api/rpc-server.ts";
import { codecOfNativeMessage } from "../../../src/net/wire/definition.ts";

test.each([
  ["with ids is refused at cluster version 4", 1, 4, "FAILED_PRECONDITION"],
  ["without ids works at cluster version 4", 0, 4, "OK"],
  ["with ids works at a member that has yet to apply version 5", 1, 5, "OK"],
] as const)("V1: a Delete %s", async (_, clientId, versionAtLeader, code) => {
  const node = { clusterVersion: 4 };
  let writes = 0;
  const access = {
    prepareLinearizableRead: async () => void (node.clusterVersion = versionAtLeader),
    routeWrite: async () => {
      writes += 1;
      return { kind: "done", result: { kind: "applied", answer: null } };
    },
  };
  const authorizer = { lazyPermissionsNeededForCommand: () => () => [] };
  const context = { node, access, authorizer, limits: { maxKeyBytes: 1 }, requestTimeoutMs: 1000 };
  const { Delete } = createMemberKeyHandlers(context as unknown as NativeKeyValueServiceContext);
  const codec = codecOfNativeMessage("raft.GetKey");
  const reply = await Delete(codec.decode(codec.encode({ key: "k", clientId })), {
    remainingMs: null,
  } as CallContext);
  expect([reply.code, writes]).toEqual([code, code === "OK" ? 1 : 0]);
});
