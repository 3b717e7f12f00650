/** A RangeStream through a frontend is what one member has sent. */
import { expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { RpcServer } from "../../src/api/rpc-server.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { LeaderStreamRelay } from "../../src/frontend/leader-streams.ts";
import { relayRepeatedStream } from "../../src/frontend/repeated-stream.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { createStreamingMethod } from "../../src/net/grpc/server/streaming-method.ts";
import { RPC } from "../../src/net/methods.ts";
import { etcdError, type EtcdErrorText } from "../../src/net/wire/etcd-errors.ts";
import { ANSWER_LOST_ERROR } from "../../src/net/wire/write-errors.ts";
import { bytes, prefix, type Response } from "../conformance/any-etcd/etcd-api.ts";
import { FakeCluster } from "./fake-store.ts";
import { killLeader, SimEtcdApi, startFrontend, withCluster } from "./simulated-cluster.ts";

const { path } = RPC.KV.RangeStream;
const LOST = ANSWER_LOST_ERROR.message;
const COMPACTED = "mvcc: required revision has been compacted";

/** Encodes a response with one key. As the last of its stream, it has a header that names a member. */
function chunk(key: string, lastOfMember?: number): Buffer {
  const header = lastOfMember === undefined ? [] : [[1, encodeMessage([[2, lastOfMember]])] as const];
  return encodeMessage([[1, encodeMessage([...header, [2, encodeMessage([[1, bytes(key)]])]])]]);
}

const [A, B, C] = [chunk("a"), chunk("b"), chunk("c")];

test.each<[string, readonly Buffer[], EtcdErrorText | null, readonly (Buffer | string)[]]>([
  ["begins alike", [A, B, C], null, [A, B, C]],
  ["begins differently", [C, B, C], null, [A, B, LOST]],
  ["is shorter", [A], null, [A, B, LOST]],
  ["is refused", [], COMPACTED, [A, B, `cannot continue this stream: etcdserver: ${COMPACTED}`]],
  ["fails later", [A, B, C], "permission denied", [A, B, C, "etcdserver: permission denied"]],
])("after a failover, the stream of the next leader %s", async (_, responses, refusal, expected) => {
  expect(await relayAcrossFailover([A, B], responses, refusal)).toEqual([...expected]);
});

test("a stream succeeds if its member fails after the last response", async () => {
  const complete = [A, chunk("b", 1)];
  expect(await relayAcrossFailover(complete, [A, chunk("b", 2)], null)).toEqual(complete);
});

/** The first leader fails after `first`. Returns the responses that the client gets, and the message of its error. */
async function relayAcrossFailover(
  first: readonly Buffer[],
  responses: readonly Buffer[],
  refusal: EtcdErrorText | null,
) {
  await using fakes = await FakeCluster.start(2);
  const serve = (id: number, messages: readonly Buffer[], error: EtcdErrorText | null): void => {
    const method = createStreamingMethod(async (stream) => {
      for (const message of messages) await stream.send(frameMessage(message));
      fakes.store(0).role = "follower";
      fakes.store(1).lead(2);
      if (error !== null) throw etcdError(error);
    });
    fakes.store(id).addMethods([[path, method]]);
  };
  serve(0, first, "server stopped");
  serve(1, responses, refusal);
  fakes.store(0).lead(1);
  const current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
  current.set(fakes.cluster);
  const frontend = new RpcServer();
  frontend.addMethods([[path, relayRepeatedStream(new LeaderStreamRelay(current), path)]]);
  const client = new GrpcClient(`127.0.0.1:${await frontend.listen(["127.0.0.1"], 0)}`, {
    maxMessageBytes: Infinity,
  });
  const stream = new ClientStream(client, path, { timeoutMs: Infinity });
  stream.call.send(frameMessage(bytes("request")), true);
  const seen: (Buffer | string)[] = [];
  try {
    for await (const message of stream) seen.push(Buffer.from(message));
  } catch (error) {
    seen.push((error as Error).message);
  }
  client.close();
  await frontend.close();
  current.set(null);
  return seen;
}

test("L1: a stream keeps its revision across a failover, although its keys have changed", () =>
  withCluster(async (site) => {
    const client = new SimEtcdApi(await startFrontend(site));
    const keys = Array.from({ length: 150 }, (_, n) => `k${1000 + n}`);
    await Promise.all(
      keys.map((key) => client.call("KV/Put", { key: bytes(key), value: Buffer.alloc(8000) })),
    );
    const stream = client.stream<{ range_response: Response }>("KV/RangeStream");
    stream.send(prefix("k"), true);
    const chunks = [(await stream.next()).range_response];
    await client.call("KV/DeleteRange", prefix("k"));
    await killLeader(site);
    while (!chunks.at(-1)?.header) chunks.push((await stream.next()).range_response);
    expect(chunks.flatMap(({ kvs }) => kvs.map(({ key }) => String(key)))).toEqual(keys);
    expect(chunks.at(-1)).toMatchObject({ header: { revision: "151" }, count: "150" });
  }));
