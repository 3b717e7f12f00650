/** Large requests and answers of a client at another site, in virtual time. */
import { expect, test } from "bun:test";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { sendUnaryRequest } from "../../../src/net/grpc/client/unary-call.ts";
import { Http2Connection } from "../../../src/net/grpc/http2/connection.ts";
import { HeaderField } from "../../../src/net/grpc/http2/hpack/header-table.ts";
import { DEFAULT_BUDGET_BYTES, MemoryBudget } from "../../../src/net/grpc/http2/memory-budget.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { GrpcServer } from "../../../src/net/grpc/server/server.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { connectTcp } from "../../../src/net/grpc/tcp-socket.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { countRoundTrips, moveClientAway } from "../../frontend/far-client.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

const MIB = 1024 * 1024;
const ROUND_TRIP_MS = 400;
const PATH = "/test.Service/Take";

/** Starts a server. It answers HTTP with the size of the body, or with 2 MiB for the target "/large". */
async function startServer(site: ClusterSite, budgetBytes = DEFAULT_BUDGET_BYTES): Promise<MemoryBudget> {
  return site.network.startProcess("server").run(async () => {
    const take = createUnaryMethod((_, call) => call.reply(Buffer.alloc(0)));
    const memoryBudget = new MemoryBudget(budgetBytes);
    await new GrpcServer({
      methods: new Map([[PATH, take]]),
      http: ({ target, body }) => new Response(target === "/large" ? "x".repeat(2 * MIB) : `${body.length}`),
      maxMessageBytes: 2 * MIB,
      memoryBudget,
    }).listen(["0.0.0.0"], 80);
    return memoryBudget;
  });
}

async function connect(): Promise<GrpcClient> {
  const client = new GrpcClient("server:80", { maxMessageBytes: MIB });
  await put(client, 1);
  return client;
}

function put(client: GrpcClient, bytes: number): Promise<void> {
  return new Promise((resolve, reject) => {
    const request = frameMessage(Buffer.alloc(bytes));
    sendUnaryRequest(client, PATH, request, { timeoutMs: 600_000 }, (_, { error }) =>
      error === null ? resolve() : reject(error),
    );
  });
}

async function tripsOfPuts(
  client: GrpcClient,
  bytes: number,
  roundTripMs = ROUND_TRIP_MS,
): Promise<number[]> {
  const trips: number[] = [];
  for (let n = 0; n < 3; n++) trips.push(await countRoundTrips(roundTripMs, () => put(client, bytes)));
  return trips;
}

test.each([100_000, 1_000_000, 1_500_000])(
  "after a far client's first request of %d bytes, each takes one round trip",
  (bytes) =>
    atSite(1, async (site) => {
      await startServer(site);
      moveClientAway(site, ROUND_TRIP_MS);
      expect((await tripsOfPuts(await connect(), bytes)).slice(1)).toEqual([1, 1]);
    }),
);

test("a near client's large requests keep waiting for their memory", () =>
  atSite(1, async (site) => {
    await startServer(site);
    moveClientAway(site, 8);
    expect(await tripsOfPuts(await connect(), 100_000, 8)).toEqual([2, 2, 2]);
  }));

test("I3: the wide windows of far clients shrink when more clients share the budget", () =>
  atSite(1, async (site) => {
    const budget = await startServer(site, 8 * MIB);
    moveClientAway(site, ROUND_TRIP_MS);
    const clients: GrpcClient[] = [];
    for (let n = 0; n < 40; n++) {
      const client = await connect();
      clients.push(client);
      const trips = await tripsOfPuts(client, 500_000);
      expect(trips.at(-1)).toBe(n < 4 ? 1 : 2);
    }
    let mostBytes = 0;
    const sampler = setInterval(() => (mostBytes = Math.max(mostBytes, budget.totalChargedBytes)), 1);
    await Promise.all(clients.flatMap((client) => [put(client, 500_000), put(client, 500_000)]));
    clearInterval(sampler);
    expect(mostBytes).toBeLessThan(6 * MIB);
  }));

/** Sends the parts of an HTTP/1 request, with a pause after each. Resolves to all that the server sends. */
async function exchange(site: ClusterSite, parts: readonly string[], pauseMs = 0): Promise<string> {
  const socket = connectTcp(site.network.simDns.ipOf("server"), 80);
  let received = "";
  socket.on("data", (bytes: Buffer) => (received += bytes.toString()));
  const ended = new Promise((resolve) => socket.on("end", resolve).on("close", resolve));
  for (const part of parts) {
    socket.write(Buffer.from(part));
    await site.sleep(pauseMs);
  }
  await ended;
  return received;
}

function postHead(bytes: number): string {
  return `POST / HTTP/1.1\r\nconnection: close\r\ncontent-length: ${bytes}\r\n\r\n`;
}

test("an HTTP/1 body may take longer than ten seconds", () =>
  atSite(1, async (site) => {
    await startServer(site);
    moveClientAway(site, ROUND_TRIP_MS, 32 * 1024);
    expect(await exchange(site, [postHead(2e6), "x".repeat(2e6)])).toEndWith("\r\n2000000");
  }));

test("an HTTP/1 body that stops or only drips loses its connection", () =>
  atSite(1, async (site) => {
    await startServer(site);
    const begun = postHead(100_020) + "x".repeat(100_000);
    expect(await exchange(site, [begun])).toBe("");
    expect(await exchange(site, [begun, ..."x".repeat(20)], 1000)).toBe("");
  }));

test("the last answer of an HTTP/1 connection may take longer than ten seconds", () =>
  atSite(1, async (site) => {
    await startServer(site);
    moveClientAway(site, ROUND_TRIP_MS, 32 * 1024);
    expect((await exchange(site, ["GET /large HTTP/1.0\r\n\r\n"])).length).toBeGreaterThan(2 * MIB);
  }));

function ignore(): void {}

test("a large body over HTTP/2 takes two round trips", () =>
  atSite(1, async (site) => {
    await startServer(site);
    moveClientAway(site, ROUND_TRIP_MS);
    const socket = connectTcp(site.network.simDns.ipOf("server"), 80);
    const ready = Promise.withResolvers<void>();
    const connection = new Http2Connection(socket, {
      role: "client",
      memory: new MemoryBudget(Infinity),
      streamWindowBytes: MIB,
      maxStreams: 1,
      handshakeTimeoutMs: 5000,
      keepaliveIntervalMs: 60_000,
      onReady: ready.resolve,
    });
    await ready.promise;
    const head = { ":method": "POST", ":scheme": "http", ":path": "/", "content-length": "900000" };
    const answered = Promise.withResolvers<unknown>();
    const stream = connection.openStream({
      onHeaders: answered.resolve,
      onData: ignore,
      onDrained: ignore,
      onClosed: ignore,
    });
    stream.sendHeaders(Object.entries(head).map(([name, value]) => new HeaderField(name, value)));
    stream.sendData(Buffer.alloc(900_000), true);
    expect(await countRoundTrips(ROUND_TRIP_MS, () => answered.promise)).toBe(2);
  }));
