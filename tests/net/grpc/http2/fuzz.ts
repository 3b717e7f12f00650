/**
 * Feeds servers and clients with random and damaged frames, without sockets. The same seed gives the same frames.
 *
 *   bun tests/net/grpc/http2/fuzz.ts [FRAMES] [SEED]     10 million frames take some minutes
 */
import { EventEmitter } from "node:events";
import type { Duplex } from "node:stream";
import { GrpcClient } from "../../../../src/net/grpc/client/client.ts";
import { PREFACE } from "../../../../src/net/grpc/http2/connection.ts";
import { FrameWriter } from "../../../../src/net/grpc/http2/frame-writer.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import { createStreamingMethod } from "../../../../src/net/grpc/server/streaming-method.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { sendUnaryRequest } from "../../../../src/net/grpc/client/unary-call.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { Random } from "../../../../src/base/random.ts";
import { RandomFrames } from "./random-frames.ts";

/** Frames of one connection, unless an error ends it earlier. */
const FRAMES_PER_CONNECTION = 1000;

/** The part of a socket that connections use. What they write is thrown away. */
class FakeSocket extends EventEmitter {
  destroyed = false;
  readonly #random: Random;

  constructor(random: Random) {
    super();
    this.#random = random;
  }

  write(): boolean {
    if (this.#random.chance(0.9)) return true;
    setImmediate(() => this.emit("drain"));
    return false;
  }

  end(): void {
    this.destroy();
  }

  destroy(): void {
    if (this.destroyed) return;
    this.destroyed = true;
    queueMicrotask(() => this.emit("close"));
  }

  resume(): void {}
}

function request(
  path: string,
  others: Readonly<Record<string, string>> = {},
): Readonly<Record<string, string>> {
  return {
    ":method": "POST",
    ":scheme": "http",
    ":path": path,
    "content-type": "application/grpc",
    ...others,
  };
}

const REQUESTS = [
  request("/Echo"),
  request("/Queued", { "grpc-timeout": "1H" }),
  request("/Late", { "grpc-timeout": "100m" }),
  request("/Chat", { "some-bin": "AAAA" }),
  request("/Chat"),
  request("/Unknown"),
  { ":method": "GET", ":scheme": "http", ":path": "/health" },
  { "a-trailer": "x" },
  request(""),
] as const;

const RESPONSES = [
  { ":status": "200", "content-type": "application/grpc" },
  { ":status": "200", "content-type": "application/grpc", "grpc-status": "0" },
  { "grpc-status": "0" },
  { "grpc-status": "x", "grpc-message": "%41%ff%" },
  { ":status": "103" },
  { ":status": "503" },
] as const;

const queue = new FairScheduler();

/** Messages that handlers got, and streaming handlers that run. */
let handledMessages = 0;
let openChats = 0;

const server = new GrpcServer({
  methods: new Map([
    [
      "/Echo",
      createUnaryMethod((request, call) => {
        handledMessages += 1;
        call.send(frameMessage(request));
        call.end();
      }),
    ],
    [
      "/Queued",
      createUnaryMethod((request, call) => {
        call.send(() => frameMessage(request));
        call.end();
      }, queue),
    ],
    ["/Late", createUnaryMethod((_, call) => void setImmediate(() => call.end()))],
    [
      "/Chat",
      createStreamingMethod(async (stream) => {
        openChats += 1;
        try {
          for await (const message of stream) {
            handledMessages += 1;
            await stream.send(() => frameMessage(message));
          }
        } finally {
          openChats -= 1;
        }
      }),
    ],
  ]),
  http: () => new Response("x"),
  maxMessageBytes: 50_000,
});

/** Returns how many frames the connection has read. */
async function attackServer(random: Random): Promise<number> {
  const socket = new FakeSocket(random);
  server.serve(socket as unknown as Duplex);
  const preface = new FrameWriter();
  preface.appendBytes(PREFACE);
  preface.appendSettings([]);
  socket.emit("data", preface.take());
  return feed(socket, new RandomFrames(random, true, REQUESTS), random);
}

/** As `attackServer`. Throws if a call of the client does not end exactly once. */
async function attackClient(random: Random): Promise<number> {
  const socket = new FakeSocket(random);
  let hasConnected = false;
  const client = new GrpcClient("test:1", {
    maxMessageBytes: 50_000,
    open: () => {
      // Later connections never send a frame.
      if (hasConnected) return new FakeSocket(random) as unknown as Duplex;
      hasConnected = true;
      return socket as unknown as Duplex;
    },
  });
  const frames = new RandomFrames(random, false, RESPONSES);
  const ends: number[] = Array.from({ length: 50 }, () => 0);
  const options = { timeoutMs: Infinity };
  for (const i of ends.keys()) {
    sendUnaryRequest(
      client,
      "/Echo",
      frameMessage(Buffer.alloc(i)),
      options,
      () => (ends[i] = (ends[i] ?? 0) + 1),
    );
  }
  const preface = new FrameWriter();
  preface.appendSettings([]);
  socket.emit("data", preface.take());
  frames.opened(2 * ends.length - 1);
  const count = await feed(socket, frames, random);
  client.close();
  await nextTurn();
  if (ends.some((times) => times !== 1)) throw new Error(`calls ended so often: ${ends.join(" ")}`);
  return count;
}

async function feed(socket: FakeSocket, frames: RandomFrames, random: Random): Promise<number> {
  let count = 0;
  while (count < FRAMES_PER_CONNECTION && !socket.destroyed) {
    const length = random.int(1, 30);
    count += length;
    let bytes = Buffer.concat(Array.from({ length }, () => frames.next()));
    // Frames arrive in pieces.
    while (bytes.length > 0) {
      const size = random.chance(0.7) ? bytes.length : random.int(1, bytes.length);
      socket.emit("data", Buffer.from(bytes.subarray(0, size)));
      bytes = bytes.subarray(size);
    }
    if (random.chance(0.3)) await nextTurn();
  }
  socket.destroy();
  await nextTurn();
  return count;
}

function nextTurn(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

/** Throws for anything that a peer should not be able to cause. `report` gets the frames so far after each connection. */
export async function fuzz(
  frames: number,
  seed: number,
  report: ((frames: number) => void) | null = null,
): Promise<void> {
  for (let count = 0, connection = 0; count < frames; connection++) {
    const random = new Random(seed, connection);
    try {
      count += await (connection % 4 === 0 ? attackClient(random) : attackServer(random));
    } catch (error) {
      throw new Error(`connection ${connection} of seed ${seed}`, { cause: error });
    }
    report?.(count);
  }
  await Bun.sleep(20);
  if (server.chargedMemoryBytes !== 0) throw new Error(`${server.chargedMemoryBytes} bytes are still held`);
  if (handledMessages < frames / 100)
    throw new Error(`only ${handledMessages} messages have reached a handler`);
  if (openChats !== 0) throw new Error(`${openChats} streaming handlers still run`);
}

if (import.meta.main) {
  const frames = Number(process.argv[2] ?? 10_000_000);
  const seed = Number(process.argv[3] ?? 1);
  let next = 0;
  await fuzz(frames, seed, (count) => {
    if (count < next) return;
    next += frames / 20;
    Bun.gc(true);
    const { heapUsed, rss } = process.memoryUsage();
    const mebibytes = [heapUsed, rss].map((bytes) => Math.round(bytes / 2 ** 20));
    process.stdout.write(`${count} frames, heap ${mebibytes[0]} MiB, process ${mebibytes[1]} MiB\n`);
  });
  process.stdout.write(`no errors in ${frames} frames\n`);
  process.exit();
}
