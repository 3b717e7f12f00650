/** Requests that HTTP/2 allows and gRPC does not. They get the status that grpc-go's server would send. */
import { afterEach, expect, test } from "bun:test";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { rawClient, requestFields, type RawPeer } from "../raw-peer.ts";
import { CHAT, closeAll, ECHO, startServer } from "../serving.ts";

afterEach(closeAll);

const MESSAGE = frameMessage(Buffer.from("x"));
const COMPRESSED = Buffer.concat([Buffer.from([1]), MESSAGE.subarray(1)]);

const CASES: Readonly<Record<string, readonly [status: number, send: (peer: RawPeer) => void]>> = {
  "an unknown method": [STATUS.unimplemented, (peer) => peer.call(1, "/test.Service/Unknown")],
  "a method without a service": [STATUS.unimplemented, (peer) => peer.call(1, "Echo")],
  "a malformed timeout": [STATUS.internal, (peer) => peer.call(1, ECHO, MESSAGE, { "grpc-timeout": "soon" })],
  "a timeout of 9 digits": [
    STATUS.internal,
    (peer) => peer.call(1, ECHO, MESSAGE, { "grpc-timeout": "123456789m" }),
  ],
  "a timeout of 0": [
    STATUS.deadlineExceeded,
    (peer) => peer.call(1, ECHO, MESSAGE, { "grpc-timeout": "0S" }),
  ],
  "an unknown compression": [
    STATUS.unimplemented,
    (peer) => peer.call(1, ECHO, MESSAGE, { "grpc-encoding": "snappy" }),
  ],
  "a compressed message without grpc-encoding": [
    STATUS.internal,
    (peer) => {
      peer.headers(1, requestFields(ECHO));
      peer.data(1, COMPRESSED, true);
    },
  ],
  "a unary call without a message": [STATUS.internal, (peer) => peer.headers(1, requestFields(ECHO), true)],
  "a unary call with two messages": [
    STATUS.internal,
    (peer) => {
      peer.headers(1, requestFields(ECHO));
      peer.data(1, Buffer.concat([MESSAGE, MESSAGE]), true);
    },
  ],
  "a request that ends within a message": [
    STATUS.internal,
    (peer) => {
      peer.headers(1, requestFields(ECHO));
      peer.data(1, MESSAGE.subarray(0, 5), true);
    },
  ],
  "a stream that ends within a message": [
    STATUS.internal,
    (peer) => {
      peer.headers(1, requestFields(CHAT));
      peer.data(1, Buffer.concat([MESSAGE, MESSAGE.subarray(0, 3)]), true);
    },
  ],
  "a message that announces 4 GB": [
    STATUS.resourceExhausted,
    (peer) => {
      peer.headers(1, requestFields(ECHO));
      peer.data(1, Buffer.from([0, 255, 255, 255, 255, 0]));
    },
  ],
};

for (const [name, [status, send]] of Object.entries(CASES)) {
  test(`${name} fails its own call alone`, async () => {
    const { port } = await startServer();
    const peer = rawClient(port);
    send(peer);
    peer.call(3, ECHO, Buffer.from("next"));
    peer.flush();
    await waitFor("the next call is answered", () => peer.headersOf(3)["grpc-status"] === "0");
    await waitFor("the status", () => peer.headersOf(1)["grpc-status"]);
    expect(peer.headersOf(1)["grpc-status"]).toBe(String(status));
  });
}

test("a refused encoding comes with the encodings that are accepted", async () => {
  const { port } = await startServer();
  const peer = rawClient(port);
  peer.call(1, ECHO, MESSAGE, { "grpc-encoding": "snappy" });
  peer.flush();
  await waitFor("the answer", () => peer.headersOf(1)["grpc-status"]);
  expect(peer.headersOf(1)["grpc-accept-encoding"]).toBe("identity,gzip");
});

test("a streaming handler ends when a message is refused", async () => {
  const { port, server } = await startServer();
  const peer = rawClient(port);
  peer.headers(1, requestFields(CHAT));
  peer.data(1, Buffer.from([0, 255, 255, 255, 255]));
  peer.flush();
  await waitFor("the status", () => peer.headersOf(1)["grpc-status"]);
  await waitFor("the handler has ended", () => server.chargedMemoryBytes === 0);
});
