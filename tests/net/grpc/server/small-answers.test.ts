/** Answers that do not pass through the queue of their stream. */
import { Duplex } from "node:stream";
import { afterEach, expect, test } from "bun:test";
import { Http2Connection, PREFACE } from "../../../../src/net/grpc/http2/connection.ts";
import { FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";
import { FrameReader } from "../../../../src/net/grpc/http2/frame-reader.ts";
import { FrameWriter } from "../../../../src/net/grpc/http2/frame-writer.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";
import { SETTING_ID } from "../../../../src/net/grpc/http2/settings.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import { closeAll, onCleanUp } from "../serving.ts";

afterEach(closeAll);

const nextTurn = () => new Promise((resolve) => setImmediate(resolve));

/** Opens calls on a connection. `data` returns the content of the DATA frames that the server has written. */
function openCalls(count: number, windowBytes = 65_535) {
  const payloads: Buffer[] = [];
  const reader = new FrameReader((frame) => {
    if (frame.type === FRAME_TYPE.data) payloads.push(Buffer.from(frame.payload));
  });
  const socket = new Duplex({
    read() {},
    write(bytes: Buffer, _encoding, done) {
      reader.read(bytes, 0, bytes.length);
      done();
    },
  });
  onCleanUp(() => socket.destroy());
  const calls: ServerCall[] = [];
  const connection = new Http2Connection(socket, {
    role: "server",
    memory: new MemoryBudget(2 ** 30),
    streamWindowBytes: 65_535,
    maxStreams: count,
    handshakeTimeoutMs: 300_000,
    keepaliveIntervalMs: 300_000,
    onIncomingStream: (stream, fields) =>
      void calls.push((stream.listener = new ServerCall(socket, stream, fields))),
  });
  const out = new FrameWriter();
  out.appendBytes(PREFACE);
  out.appendSettings([[SETTING_ID.initialWindowBytes, windowBytes]]);
  for (let at = 0; at < count; at++) out.appendHeaders(2 * at + 1, Buffer.of(0x83), true, 16_384);
  connection.receive(out.take());
  const allow = (streamId: number, bytes: number): void => {
    out.appendWindowUpdate(streamId, bytes);
    connection.receive(out.take());
  };
  return { calls, allow, data: (): Buffer => Buffer.concat(payloads) };
}

test("the answers to one connection leave while those to the next are made, unless they are few", async () => {
  const [many, few, last] = [openCalls(3), openCalls(1), openCalls(3)];
  const answers = ["a", "b", "c"].map((letter) => Buffer.alloc(500, letter));
  for (const { calls } of [many, few, last])
    for (const [at, call] of calls.entries()) call.reply(answers[at] as Buffer);
  const framed = answers.map(frameMessage);
  expect([many, few, last].map(({ data }) => data().length)).toEqual([1515, 0, 0]);
  await nextTurn();
  expect([many, few, last].map(({ data }) => data())).toEqual([
    Buffer.concat(framed),
    framed[0] as Buffer,
    Buffer.concat(framed),
  ]);
});

test.each([105, 104, 0])(
  "of a small answer, as much leaves as a window of %d allows, and the rest when it grows",
  async (windowBytes) => {
    const { calls, allow, data } = openCalls(1, windowBytes);
    const answer = Buffer.alloc(100, "a");
    calls[0]?.reply(answer);
    await nextTurn();
    expect(data().length).toBe(windowBytes);
    allow(1, 1000);
    await nextTurn();
    expect(data()).toEqual(frameMessage(answer));
  },
);

test("small answers stop at the window of their connection", async () => {
  const { calls, allow, data } = openCalls(70);
  const answer = Buffer.alloc(995, "a");
  for (const call of calls) {
    call.reply(answer);
    await nextTurn();
  }
  expect(data().length).toBe(65_535);
  allow(0, 10_000);
  await nextTurn();
  expect(data().length).toBe(70_000);
});
