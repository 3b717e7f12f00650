/** A RangeStream through a frontend is what one member has sent. */
import { expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { RpcServer } from "../../src/api/rpc-server.ts";
import { LeaderStreamRelay } from "../../src/frontend/leader-streams.ts";
import { relayRepeatedStream } from "../../src/frontend/repeated-stream.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { createStreamingMethod } from "../../src/net/grpc/server/streaming-method.ts";
import { RPC } from "../../src/net/methods.ts";
import { ANSWER_LOST_ERROR, etcdError, type EtcdErrorText } from "../../src/net/wire/etcd-errors.ts";
import { bytes, prefix, type Response } from "../conformance/any-etcd/etcd-api.ts";
import { FakeCluster } from "./fake-store.ts";
import { killLeader, SimEtcdApi, startFrontend, withCluster } from "./simulated-cluster.ts";

const { path } = RPC.KV.RangeStream;
const LOST = ANSWER_LOST_ERROR.message;
const COMPACTED = "mvcc: required revision has been compacted";

test.each<[string, readonly string[], EtcdErrorText | null, readonly string[]]>([
  ["begins alike", ["a", "b", "c"], null, ["a", "b", "c"]],
  ["begins differently", ["x", "b", "c"], null, ["a", "b", LOST]],
  ["is shorter", ["a"], null, ["a", "b", LOST]],
  ["is refused", [], COMPACTED, ["a", "b", `cannot continue this stream: etcdserver: ${COMPACTED}`]],
  ["fails later", ["a", "b", "c"], "permission denied", ["a", "b", "c", "etcdserver: permission denied"]],
])("after a failover, the stream of the next leader %s", async (_, responses, refusal, expected) => {
  await using fakes = await FakeCluster.start(2);
  const serve = (id: number, messages: readonly string[], error: EtcdErrorText | null): void => {
    const method = createStreamingMethod(async (stream) => {
      for (const message of messages) await stream.send(frameMessage(bytes(message)));
      fakes.store(0).role = "follower";
      fakes.store(1).lead(2);
      if (error !== null) throw etcdError(error);
    });
    fakes.store(id).addMethods([[path, method]]);
  };
  serve(0, ["a", "b"], "server stopped");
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
  const seen: string[] = [];
  try {
    for await (const message of stream) seen.push(String(message));
  } catch (error) {
    seen.push((error as Error).message);
  }
  client.close();
  await frontend.close();
  current.set(null);
  expect(seen).toEqual([...expected]);
});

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
