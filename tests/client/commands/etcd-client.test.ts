import { afterEach, expect, test } from "bun:test";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { EtcdClient } from "../../../src/client/commands/etcd-client.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { RPC } from "../../../src/net/methods.ts";
import { NOT_PROPOSED_ERROR } from "../../../src/net/wire/write-errors.ts";
import { RPCS } from "../../../src/client/core/rpcs.ts";
import { closeAll, startServer } from "../../net/grpc/serving.ts";

afterEach(closeAll);

/** As a signed integer, the second one is negative. */
const CLUSTER_IDS = [0x1234n, 0xcdf818194e3a8c32n];
const KEY = { key: Buffer.from("k") };

/** Starts a member that names its cluster in every header. `continues` is the source that it has taken over from. */
async function startMember(clusterId: bigint, continues = 0n) {
  const member = { address: "", isAvailable: true };
  const answering = (answer: Buffer) =>
    createUnaryMethod((_, call) => {
      if (!member.isAvailable) return call.fail(new GrpcError(STATUS.unavailable, "no leader"));
      call.send(frameMessage(answer));
      call.end();
    });
  const header = answering(encodeMessage([[1, encodeMessage([[1, clusterId]])]]));
  const { port } = await startServer({
    [RPC.KV.Range.path]: header,
    [RPCS.members.path]: header,
    [RPCS.whoAmI.path]: answering(encodeMessage([[6, continues.toString(16)]])),
  });
  member.address = `127.0.0.1:${port}`;
  return member;
}

/** Reads at a member of `clusterId`, which then fails. Resolves to the cluster that answers the next read. */
async function failOver(clusterId: bigint, others: readonly { address: string; isAvailable: boolean }[]) {
  const first = await startMember(clusterId);
  using client = new EtcdClient(
    [first, ...others].map(({ address }) => address),
    60_000,
  );
  // If the first connection times out on a busy machine, no other member may answer the first read.
  for (const other of others) other.isAvailable = false;
  await client.call("KV/Range", KEY);
  for (const other of others) other.isAvailable = true;
  first.isAvailable = false;
  const { header } = await client.call("KV/Range", KEY);
  return BigInt.asUintN(64, BigInt(header.cluster_id));
}

test.each(CLUSTER_IDS)("a command passes another cluster, and continues at cluster %p", async (id) => {
  expect(await failOver(id, [await startMember(id + 1n), await startMember(id)])).toBe(id);
});

test.each(CLUSTER_IDS)("a command continues at the standby that has taken over from %p", async (id) => {
  expect(await failOver(id, [await startMember(7n, id)])).toBe(7n);
});

test.each([
  ["RaftKV", "unavailable", NOT_PROPOSED_ERROR],
  ["etcd", "unknownOutcome", new GrpcError(STATUS.deadlineExceeded, NOT_PROPOSED_ERROR.message)],
  ["etcd's proxy", "unknownOutcome", new GrpcError(STATUS.unknown, NOT_PROPOSED_ERROR.message)],
])("a put whose deadline is exceeded at %s fails as %s", async (_server, code, error) => {
  const { port } = await startServer({ [RPC.KV.Put.path]: createUnaryMethod((_, call) => call.fail(error)) });
  using client = new EtcdClient(`127.0.0.1:${port}`, 60_000);
  expect(await client.call("KV/Put", KEY).catch((failure: unknown) => failure)).toMatchObject({ code });
});
