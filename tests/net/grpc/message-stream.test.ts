import { expect, test } from "bun:test";
import { MessageStream, type StreamingCall } from "../../../src/net/grpc/message-stream.ts";

class TestStream extends MessageStream {
  readonly call = {
    isDrained: false,
    send: () => {},
    chargeMemory: () => {},
    replenishWindow: () => {},
  } as StreamingCall & {
    isDrained: boolean;
  };
}

test("everyone who waits for room in a call goes on when there is some", async () => {
  const stream = new TestStream();
  const sent = [stream.send(Buffer.from("a")), stream.send(Buffer.from("b")), stream.waitUntilDrained()];
  stream.call.isDrained = true;
  stream.onDrained();
  expect(await Promise.all(sent)).toHaveLength(3);
});

test("a message counts as held until its reader has taken a later one", async () => {
  const stream = new TestStream();
  let heldBytes = 0;
  stream.call.chargeMemory = (bytes) => (heldBytes += bytes);
  const reader = stream[Symbol.asyncIterator]();
  stream.onMessage(Buffer.alloc(10_000));
  await reader.next();
  const next = reader.next();
  await new Promise((resolve) => setImmediate(resolve));
  expect(heldBytes).toBeGreaterThan(10_000);
  stream.onMessage(Buffer.alloc(1));
  await next;
  expect(heldBytes).toBeWithin(1, 1000);
});
