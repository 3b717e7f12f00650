/** Streams whose answers wait for a window or for memory. */
import { Duplex } from "node:stream";
import { afterEach, expect, test } from "bun:test";
import { Http2Connection, PREFACE } from "../../../../src/net/grpc/http2/connection.ts";
import { ERROR_CODE } from "../../../../src/net/grpc/http2/frame.ts";
import { FrameWriter } from "../../../../src/net/grpc/http2/frame-writer.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";
import { SETTING_ID } from "../../../../src/net/grpc/http2/settings.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { closeAll, onCleanUp } from "../serving.ts";

afterEach(closeAll);

const STREAMS = 1000;
const FRAMES = 1000;
const ANSWER = Buffer.alloc(5 * 1024 * 1024);

/** Opens streams with this window on a server whose memory is short after one answer. */
async function blockedStreams(windowBytes: number) {
  const seen = { queueReads: 0, encodedAnswers: 0, closeReason: "" };
  const socket = new Duplex({ read() {}, write: (_bytes, _encoding, done) => done() });
  onCleanUp(() => socket.destroy());
  const connection = new Http2Connection(socket, {
    role: "server",
    memory: new MemoryBudget(2 * ANSWER.length),
    streamWindowBytes: 65_535,
    maxStreams: STREAMS,
    handshakeTimeoutMs: 300_000,
    keepaliveIntervalMs: 300_000,
    onClose: (reason) => (seen.closeReason = reason),
    onIncomingStream(stream) {
      const { sendQueue } = stream;
      Object.defineProperty(stream, "sendQueue", {
        get() {
          seen.queueReads += 1;
          return sendQueue;
        },
      });
      stream.sendData(() => {
        seen.encodedAnswers += 1;
        return ANSWER;
      });
    },
  });
  const receive = (count: number, add: (out: FrameWriter, at: number) => void): void => {
    const out = new FrameWriter();
    for (let at = 0; at < count; at++) add(out, at);
    connection.receive(out.take());
  };
  connection.receive(Buffer.from(PREFACE));
  receive(1, (out) => out.appendSettings([[SETTING_ID.initialWindowBytes, windowBytes]]));
  receive(STREAMS, (out, at) => out.appendHeaders(2 * at + 1, Buffer.alloc(0), true, 16_384));
  await new Promise((resolve) => setImmediate(resolve));
  seen.queueReads = 0;
  return { seen, receive };
}

test("window updates of the connection do not visit streams that wait for their own windows", async () => {
  const { seen, receive } = await blockedStreams(0);
  receive(FRAMES, (out) => out.appendWindowUpdate(0, 1024));
  expect(seen.queueReads).toBeLessThan(10 * FRAMES);
});

test("window updates of one stream do not visit all streams that wait for memory", async () => {
  const { seen, receive } = await blockedStreams(1);
  receive(FRAMES, (out) => out.appendWindowUpdate(3, 1024));
  expect(seen.queueReads).toBeLessThan(10 * FRAMES);
});

test("a client may change the windows of many streams often, but not without limit", async () => {
  const { seen, receive } = await blockedStreams(1);
  const change = (count: number): void =>
    receive(count, (out, at) => out.appendSettings([[SETTING_ID.initialWindowBytes, at % 2]]));
  change(100);
  expect(seen.closeReason).toBe("");
  change(9000);
  expect(seen.closeReason).toBe("too many useless frames");
});

test("an answer that waits for memory is sent when the call that holds the memory is cancelled", async () => {
  const { seen, receive } = await blockedStreams(1);
  expect(seen.encodedAnswers).toBe(1);
  receive(1, (out) => out.appendResetStream(1, ERROR_CODE.cancel));
  await waitFor("the next answer is encoded", () => seen.encodedAnswers > 1);
});
