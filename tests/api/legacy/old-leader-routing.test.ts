/** Real nodes in virtual time. Server 0 leads, and accepts only the requests of clients. */
import { expect, test } from "bun:test";
import { createLegacyCompatibleRouting } from "../../../src/api/legacy/old-leader-routing.ts";
import type { LegacyLeaderReply } from "../../../src/api/legacy/old-leader.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import type { LeaderLink } from "../../../src/routing/writes/leader-link.ts";
import { NodeCluster } from "../../engine/node/node-cluster.ts";

const caller = { connection: null, header: () => null };
const DENIED = new GrpcError(STATUS.permissionDenied, "denied");

/** `replies` are those to the first attempts for a key. After them, and after "lost", the write takes effect. */
async function start(replies: Readonly<Record<string, LegacyLeaderReply[]>> = {}) {
  const cluster = new NodeCluster(3);
  const { clock } = cluster;
  const node = cluster.node(1);
  await cluster.until(() => node.appliedIndex > 0);
  // Its members have this program, so the cluster may raise its version.
  Object.defineProperty(node, "clusterVersion", { value: 1 });
  const refuse = (_to: number, _message: unknown, settle: (reply: "unimplemented") => void): void =>
    void clock.setTimer(1, () => settle("unimplemented"));
  const link: LeaderLink = { forward: refuse, askLeader: refuse, close() {} };
  const limits = { maxPendingProposals: 1000, maxPendingBytes: 1_000_000 };
  const routing = createLegacyCompatibleRouting({ node, clock, link, routerId: 1, limits }, (id) => ({
    async write(_caller, command, routed) {
      const reply = (command.kind === "put" ? replies[command.key]?.shift() : undefined) ?? Buffer.alloc(0);
      if (Buffer.isBuffer(reply) || reply === "lost") await cluster.node(id).execute({ ...command, routed });
      return reply;
    },
    call: async (_caller, [path, request]) => Buffer.from(`${path} ${request}`),
    close() {},
  }));
  const writer = { deadlineMs: clock.nowMs() + 7000, hasPermission: () => true, caller };
  const put = (key: string): Promise<unknown> => {
    const command: Command = { kind: "put", key, value: "v", request: null, routed: null };
    return routing.writeRouting.write(command, writer).then(
      ({ kind }) => kind,
      (error: unknown) => error,
    );
  };
  return { cluster, routing, writer, put };
}

test("C1: each write reaches an old leader once, whatever becomes of the others in its batch", async () => {
  const { cluster, put } = await start({ b: ["lost", "lost"], c: ["unseen"] });
  const keys = ["a", "b", "c"];
  expect(await cluster.finish(Promise.all(keys.map(put)))).toEqual(["done", "done", "done"]);
  await cluster.finish(put("later"));
  expect(keys.map((key) => cluster.machines.get(1)?.store.get(key)?.version)).toEqual([1, 1, 1]);
});

test("the refusal of an old leader reaches its caller alone", async () => {
  const { cluster, put } = await start({ b: [DENIED] });
  expect(await cluster.finish(Promise.all(["a", "b", "c"].map(put)))).toEqual(["done", DENIED, "done"]);
});

test("C8: after a doubt, the refusal of an old leader is an unknown outcome", async () => {
  const { cluster, put } = await start({ a: ["lost", DENIED] });
  cluster.intercept = (_, to, request) => (to === 1 ? null : request);
  expect(await cluster.finish(put("a"))).toBe("unknown");
});

test("an old leader gets a question as the call of its client", async () => {
  const { cluster, routing, writer } = await start();
  const answer = routing.leaderOnlyRequestRouting.askLeader("/path", Buffer.from("body"), {
    ...writer,
    changesState: true,
  });
  expect(await cluster.finish(answer)).toEqual(Buffer.from("/path body"));
});
