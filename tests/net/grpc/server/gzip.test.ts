/** Compressed requests. */
import { gzipSync } from "node:zlib";
import { afterEach, expect, test } from "bun:test";
import { Client, compressionAlgorithms, credentials } from "@grpc/grpc-js";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { rawClient, requestFields } from "../raw-peer.ts";
import { CHAT, closeAll, ECHO, onCleanUp, startServer } from "../serving.ts";
import { longTest } from "../../../long-test.ts";

afterEach(closeAll);

const same = (bytes: Buffer): Buffer => bytes;

function gzipClient(port: number): Client {
  const options = { "grpc.default_compression_algorithm": compressionAlgorithms.gzip };
  const client = new Client(`127.0.0.1:${port}`, credentials.createInsecure(), options);
  onCleanUp(() => client.close());
  return client;
}

function sendCompressed(peer: ReturnType<typeof rawClient>, id: number, path: string, bytes: Buffer): void {
  peer.headers(id, { ...requestFields(path), "grpc-encoding": "gzip" });
  peer.data(id, frameMessage(bytes).fill(1, 0, 1), true);
}

longTest("compressed and plain messages of a stream keep their order", async () => {
  const { port, server } = await startServer();
  const stream = gzipClient(port).makeBidiStreamRequest(CHAT, same, same);
  const messages = Array.from({ length: 50 }, (_, at) => Buffer.alloc(at * 5000, at));
  // The flag 2 turns compression off for one message.
  for (const [at, message] of messages.entries()) stream.write(message, at % 3 === 1 ? "2" : ("0" as never));
  stream.end();
  expect(await stream.toArray()).toEqual(messages);
  await waitFor("nothing is held", () => server.chargedMemoryBytes < 1000);
});

test("many small requests that become large wait for room", async () => {
  let [served, mostHeld] = [0, 0];
  const length = createUnaryMethod((request, call) => {
    served += request.length;
    mostHeld = Math.max(mostHeld, served + server.chargedMemoryBytes);
    setTimeout(() => {
      served -= request.length;
      call.send(frameMessage(Buffer.from(String(request.length))));
      call.end();
    }, 20);
  }, new FairScheduler());
  const { port, server } = await startServer({ [ECHO]: length });
  const peer = rawClient(port);
  const message = gzipSync(Buffer.alloc(1_000_000));
  const ids = Array.from({ length: 40 }, (_, at) => 2 * at + 1);
  for (const id of ids) sendCompressed(peer, id, ECHO, message);
  peer.flush();
  await waitFor("all answers", () => ids.every((id) => peer.headersOf(id)["grpc-status"] === "0"));
  expect(mostHeld).toBeGreaterThanOrEqual(1_000_000);
  expect(mostHeld).toBeLessThan(8_000_000);
});

test.each([
  ["is too large when decompressed", gzipSync(Buffer.alloc(5_000_000)), STATUS.resourceExhausted],
  ["is no gzip", Buffer.from("nonsense"), STATUS.internal],
  ["is cut off", gzipSync("message").subarray(0, -3), STATUS.internal],
])("a message that %s is refused", async (_, bytes, status) => {
  const { port } = await startServer();
  const peer = rawClient(port);
  for (const [id, path] of [
    [1, ECHO],
    [3, CHAT],
  ] as const) {
    sendCompressed(peer, id, path, bytes);
    peer.flush();
    expect(await waitFor("the answer", () => peer.headersOf(id)["grpc-status"])).toBe(String(status));
  }
});
