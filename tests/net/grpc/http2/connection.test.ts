import { connect } from "node:net";
import { afterEach, expect, test } from "bun:test";
import { ConnectionLimit } from "../../../../src/net/grpc/server/connection-limit.ts";
import { ERROR_CODE, FLAG, FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";
import { LivenessMonitor } from "../../../../src/net/grpc/http2/liveness.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import type { ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { rawClient, rawServer, type RawPeer } from "../raw-peer.ts";
import { call, closeAll, ECHO, newClient, onCleanUp, startServer } from "../serving.ts";

afterEach(closeAll);

const HOLD = "/test.Service/Hold";

/** A method whose calls the test answers itself. */
function held(): {
  readonly calls: ServerCall[];
  readonly methods: Record<string, ReturnType<typeof createUnaryMethod>>;
} {
  const calls: ServerCall[] = [];
  return { calls, methods: { [HOLD]: createUnaryMethod((_, each) => void calls.push(each)) } };
}

function answer(each: ServerCall | undefined): void {
  each?.send(frameMessage(Buffer.from("answer")));
  each?.end();
}

test("a server that closes finishes its calls; further ones go to the next server", async () => {
  const port = await freePorts(1);
  const { calls, methods } = held();
  const first = await startServer(methods);
  await first.server.listen(["127.0.0.1"], port);
  const client = newClient(port);
  const open = call(client, HOLD);
  await waitFor("the call is served", () => calls.length === 1);
  const closed = first.server.close(10_000);
  const second = await startServer();
  await second.server.listen(["127.0.0.1"], port);
  onCleanUp(() => second.server.close(0));
  await waitFor("calls reach the next server", async () => (await call(client, ECHO, "x")).message === "x");
  answer(calls[0]);
  expect((await open).message).toBe("answer");
  await closed;
});

test("a server that closes cuts off calls that take too long", async () => {
  const port = await freePorts(1);
  const { calls, methods } = held();
  const { server } = await startServer(methods);
  await server.listen(["127.0.0.1"], port);
  const open = call(newClient(port), HOLD);
  await waitFor("the call is served", () => calls.length === 1);
  await server.close(50);
  const { error, isUnprocessed } = await open;
  expect([error?.status, isUnprocessed]).toEqual([STATUS.unavailable, false]);
});

test("a client connects again when a server is back, and fails fast meanwhile", async () => {
  const port = await freePorts(1);
  const client = newClient(port);
  for (let i = 0; i < 3; i++) {
    const { error, isUnprocessed } = await call(client, ECHO);
    expect([error?.status, isUnprocessed]).toEqual([STATUS.unavailable, true]);
  }
  const { server } = await startServer();
  await server.listen(["127.0.0.1"], port);
  onCleanUp(() => server.close(0));
  await waitFor("the server is reached", async () => (await call(client, ECHO, "x")).message === "x");
});

test("a call waits until the server accepts more calls", async () => {
  const { calls, methods } = held();
  const { port } = await startServer(methods, { maxCallsPerConnection: 2 });
  const client = newClient(port);
  const answers = [1, 2, 3, 4].map(() => call(client, HOLD));
  await waitFor("two calls are served", () => calls.length === 2);
  await Bun.sleep(20);
  expect(calls.length).toBe(2);
  for (let i = 0; i < 4; i++) {
    await waitFor("the call is served", () => calls.length > i);
    answer(calls[i]);
  }
  expect((await Promise.all(answers)).every(({ message }) => message === "answer")).toBe(true);
});

async function reactToCall(peer: RawPeer, react: (peer: RawPeer) => void): Promise<void> {
  await waitFor("the call has arrived", () => peer.received.some(({ type }) => type === FRAME_TYPE.data));
  react(peer);
  peer.flush();
}

/** What the client reports if the server reacts to a call like this. */
async function outcomeOf(
  react: (peer: RawPeer) => void,
): Promise<readonly [status: number | undefined, isUnprocessed: boolean]> {
  const port = await rawServer((peer) => void reactToCall(peer, react));
  const { error, isUnprocessed } = await call(newClient(port), ECHO, "x", { timeoutMs: 5000 });
  return [error?.status, isUnprocessed];
}

const RESPONSE = { ":status": "200", "content-type": "application/grpc" };

test("a call is unseen only if the server says so", async () => {
  expect(await outcomeOf((peer) => peer.out.appendResetStream(1, ERROR_CODE.refusedStream))).toEqual([
    STATUS.unavailable,
    true,
  ]);
  expect(await outcomeOf((peer) => peer.out.appendGoAway(0, ERROR_CODE.none, ""))).toEqual([
    STATUS.unavailable,
    true,
  ]);
});

test("a call that may have been processed is never unseen", async () => {
  const reactions: readonly ((peer: RawPeer) => void)[] = [
    (peer) => peer.hangUp(),
    (peer) => {
      peer.out.appendGoAway(1, ERROR_CODE.none, "");
      setTimeout(() => peer.hangUp(), 10);
    },
    (peer) => {
      // The server has begun to answer.
      peer.headers(1, RESPONSE);
      peer.out.appendResetStream(1, ERROR_CODE.refusedStream);
    },
    (peer) => {
      peer.headers(1, RESPONSE);
      peer.out.appendGoAway(0, ERROR_CODE.none, "");
    },
  ];
  for (const reaction of reactions) expect(await outcomeOf(reaction)).toEqual([STATUS.unavailable, false]);
  expect(await outcomeOf((peer) => peer.out.appendResetStream(1, ERROR_CODE.cancel))).toEqual([
    STATUS.cancelled,
    false,
  ]);
  expect(await outcomeOf((peer) => peer.out.appendResetStream(1, ERROR_CODE.internal))).toEqual([
    STATUS.internal,
    false,
  ]);
});

test("answers that are not gRPC become the status that gRPC defines for them", async () => {
  const expected: readonly (readonly [string, number])[] = [
    ["404", STATUS.unimplemented],
    ["503", STATUS.unavailable],
    ["401", STATUS.unauthenticated],
    ["200", STATUS.unknown],
  ];
  for (const [httpStatus, status] of expected) {
    const outcome = await outcomeOf((peer) =>
      peer.headers(1, { ":status": httpStatus, "content-type": "text/html" }),
    );
    expect(outcome).toEqual([status, false]);
  }
});

test("interim answers of HTTP are ignored", async () => {
  const outcome = await outcomeOf((peer) => {
    peer.headers(1, { ":status": "103" });
    peer.headers(1, { ...RESPONSE, "grpc-status": "10" }, true);
  });
  expect(outcome).toEqual([STATUS.aborted, false]);
});

test("a client replaces a connection on which nothing comes back", async () => {
  const connections: RawPeer[] = [];
  const port = await rawServer((peer) => {
    connections.push(peer);
    // The first connection is dead; later ones answer.
    if (connections.length === 1) return;
    void reactToCall(peer, () => peer.headers(1, { ...RESPONSE, "grpc-status": "10" }, true));
  });
  const client = newClient(port);
  await waitFor("a new connection answers", async () => {
    const { error } = await call(client, ECHO, "x", { timeoutMs: 50 });
    return error?.status === STATUS.aborted;
  });
});

test("a connection without a first frame in time is given up", async () => {
  const reasons: string[] = [];
  const giveUp = (reason: string): void => void reasons.push(reason);
  const liveness = new LivenessMonitor({ handshakeTimeoutMs: 1, keepaliveIntervalMs: 1 }, () => {}, giveUp);
  onCleanUp(() => liveness.close());
  await waitFor("the time is over", () => reasons.length > 0);
  expect(reasons).toEqual(["no handshake in time"]);
});

test("a silent connection gets a PING, and is closed if nothing comes back", async () => {
  const { port } = await startServer({}, { keepaliveIntervalMs: 50 });
  const peer = rawClient(port);
  await waitFor("a PING", () => peer.received.some(({ type }) => type === FRAME_TYPE.ping));
  await waitFor("the connection is closed", () => peer.isClosed);
});

test("a PING is answered, with a call and alone", async () => {
  const { port } = await startServer({});
  const peer = rawClient(port);
  const answers = (): readonly string[] =>
    peer.received
      .filter(({ type, flags }) => type === FRAME_TYPE.ping && flags === FLAG.ack)
      .map(({ payload }) => String(payload));
  peer.out.appendFrame(FRAME_TYPE.ping, 0, 0, Buffer.from("12345678"));
  peer.call(1, ECHO);
  peer.flush();
  await waitFor("both answers", () => answers().length === 1 && peer.headersOf(1)["grpc-status"] === "0");
  peer.out.appendFrame(FRAME_TYPE.ping, 0, 0, Buffer.from("abcdefgh"));
  peer.flush();
  await waitFor("the second answer", () => answers().length === 2);
  expect(answers()).toEqual(["12345678", "abcdefgh"]);
});

test("the PING with which grpc-go measures the bandwidth is answered later on a quiet connection", async () => {
  const { port } = await startServer({});
  const peer = rawClient(port);
  const sentAtMs = performance.now();
  peer.out.appendFrame(FRAME_TYPE.ping, 0, 0, Buffer.from([2, 4, 16, 16, 9, 14, 7, 7]));
  peer.flush();
  await waitFor("the answer", () => peer.received.some(({ type }) => type === FRAME_TYPE.ping));
  expect(performance.now() - sentAtMs).toBeGreaterThan(100);
});

test("a peer that answers each PING is not given up, even if timers are late", async () => {
  const reasons: string[] = [];
  let pings = 0;
  const answerAtOnce = (): void => {
    pings++;
    liveness.onDataReceived();
  };
  const liveness = new LivenessMonitor(
    { handshakeTimeoutMs: 60_000, keepaliveIntervalMs: 5 },
    answerAtOnce,
    (reason) => reasons.push(reason),
  );
  onCleanUp(() => liveness.close());
  liveness.onHandshakeDone();
  await waitFor("some PINGs, or the end", () => pings >= 5 || reasons.length > 0);
  expect(reasons).toEqual([]);
});

test("connections beyond the limit are closed", async () => {
  const port = await freePorts(1);
  const { server } = await startServer({}, { connectionLimit: new ConnectionLimit(2, 0) });
  await server.listen(["127.0.0.1"], port);
  onCleanUp(() => server.close(0));
  const clients = [newClient(port), newClient(port)];
  for (const client of clients) expect((await call(client, ECHO)).error).toBeNull();
  const third = connect({ port, host: "127.0.0.1" });
  onCleanUp(() => third.destroy());
  await new Promise((resolve) => third.once("close", resolve));
  for (const client of clients) expect((await call(client, ECHO)).error).toBeNull();
});
