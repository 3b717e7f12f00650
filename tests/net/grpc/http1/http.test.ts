/** Requests that are not gRPC, on the same port. */
import { connect } from "node:net";
import { connect as connectHttp2 } from "node:http2";
import { afterEach, expect, test } from "bun:test";
import type { HttpHandler } from "../../../../src/net/grpc/http1/http1.ts";
import { createMemorySocketPair } from "../../../../src/net/grpc/memory-socket.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { ERROR_CODE } from "../../../../src/net/grpc/http2/frame.ts";
import { expectReset, rawClient } from "../raw-peer.ts";
import { closeAll, onCleanUp, startServer } from "../serving.ts";
import { longTest } from "../../../long-test.ts";

afterEach(closeAll);

const http: HttpHandler = ({ method, target }) =>
  new Response(`${method} ${target}`, {
    status: target === "/missing" ? 404 : 200,
    headers: { "x-test": "yes" },
  });

/** Sends bytes as they are and returns everything that comes back. */
function exchange(port: number, parts: readonly string[]): Promise<string> {
  return new Promise((resolve) => {
    let received = "";
    const socket = connect({ port, host: "127.0.0.1", noDelay: true });
    onCleanUp(() => socket.destroy());
    socket.on("error", () => {});
    socket.on("data", (bytes) => (received += bytes.toString()));
    socket.on("close", () => resolve(received));
    void (async () => {
      for (const part of parts) {
        socket.write(part);
        await Bun.sleep(5);
      }
    })();
  });
}

longTest(
  "over HTTP/1, a handler may take longer than the ten seconds that a client has for its request",
  async () => {
    const { port } = await startServer(
      {},
      { http: (request) => Bun.sleep(10_100).then(() => http(request)) },
    );
    const answers = await Promise.all(
      ["GET / HTTP/1.0\r\n\r\n", "GET / HT"].map((text) => exchange(port, [text])),
    );
    expect(answers).toEqual([expect.stringContaining("200"), ""]);
  },
);

test("HTTP/1 requests are answered", async () => {
  const { port } = await startServer({}, { http });
  const address = `http://127.0.0.1:${port}`;
  const response = await fetch(`${address}/health?a=b`);
  expect([response.status, await response.text(), response.headers.get("x-test")]).toEqual([
    200,
    "GET /health?a=b",
    "yes",
  ]);
  expect((await fetch(`${address}/missing`)).status).toBe(404);
  const large = await fetch(address, { method: "POST", body: "x".repeat(1_000_000) });
  expect(await large.text()).toBe("POST /");
  const head = await fetch(address, { method: "HEAD" });
  expect([head.headers.get("content-length"), await head.text()]).toEqual(["6", ""]);
});

test("the body of a request reaches the handler, unless it is too large", async () => {
  const { port } = await startServer({}, { http: ({ body }) => new Response(body.toString("latin1", 0, 3)) });
  const answers = [];
  for (const bytes of [0, 3, 2_000_000, 5_000_000]) {
    const response = await fetch(`http://127.0.0.1:${port}/`, { method: "POST", body: "x".repeat(bytes) });
    answers.push([response.status, await response.text()]);
  }
  expect(answers).toEqual([
    [200, ""],
    [200, "xxx"],
    [200, "xxx"],
    [413, "the body has more than 4194304 bytes\n"],
  ]);
  const socket = connect(port, "127.0.0.1");
  onCleanUp(() => socket.destroy());
  socket.write("POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n");
  const received = (): Promise<string> => {
    return new Promise((resolve) => socket.once("data", (bytes) => resolve(bytes.toString())));
  };
  expect(await received()).toBe("HTTP/1.1 100 Continue\r\n\r\n");
  socket.write("y");
  expect(await received()).toEndWith("\r\n\r\ny");
});

const echoBody: HttpHandler = ({ target, body }) => new Response(`<${target} ${body.toString()}>`);
const CHUNKED = "POST /b HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";

test("a connection takes one request after another, with a length or in chunks, however they are cut", async () => {
  const { port, server } = await startServer({}, { http: echoBody });
  const text = [
    "POST /a HTTP/1.1\r\ncontent-length: 3\r\n\r\none",
    `${CHUNKED}1;x=y\r\nt\r\nA\r\nwo\r\n456789\r\n0\r\ntrailer: 1\r\n\r\n`,
    "\r\nGET /c HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n",
    "POST /lf HTTP/1.1\ncontent-length: 2\n\n\r\n",
    "\nGET /mixed HTTP/1.1\r\na: b\n\r\n",
    "GET /d HTTP/1.1\r\nConnection: close\r\n\r\n",
    "GET /never HTTP/1.1\r\n\r\n",
  ].join("");
  const expected = ["</a one>", "</b two\r\n456789>", "</c >", "</lf \r\n>", "</mixed >", "</d >"];
  expect<unknown>((await exchange(port, [text])).match(/<[^>]*>/g)).toEqual(expected);
  for (const size of [1, 2, 7, 50]) {
    const { client, server: socket } = createMemorySocketPair({});
    server.serve(socket);
    let received = "";
    client.on("data", (bytes: Buffer) => (received += bytes.toString()));
    for (let at = 0; at < text.length; at += size) client.write(Buffer.from(text.slice(at, at + size)));
    await new Promise((resolve) => client.once("end", resolve));
    client.destroy();
    expect<unknown>(received.match(/<[^>]*>/g)).toEqual(expected);
  }
});

test.each([
  [10, 10],
  [320, 16],
])(
  "%d refused clients share %d turns of the event loop, for the answer and for each part of their body",
  async (clients, turns) => {
    const { server } = await startServer({}, { http });
    let turn = 0;
    const turnsOfWork: number[] = [];
    const sockets = Array.from({ length: clients }, () => createMemorySocketPair({}).server);
    for (const socket of sockets) {
      onCleanUp(() => socket.destroy());
      socket.pause = () => {};
      socket.resume = () => turnsOfWork.push(turn);
      socket.write = (bytes) => Buffer.from(bytes).includes(" 413 ") && turnsOfWork.push(turn) > 0;
      server.serve(socket);
    }
    for (const [bytes, count] of [
      ["POST / HTTP/1.1\r\ncontent-length: 5000000\r\n\r\n", 2 * clients],
      ["a part of the body", clients],
    ] as const) {
      for (const socket of sockets) socket.emit("data", Buffer.from(bytes));
      for (const last = turn + 100; turn < last; turn += 1) await new Promise(setImmediate);
      const workPerTurn = [...Map.groupBy(turnsOfWork.splice(0), (each) => each).values()].map(
        ({ length }) => length,
      );
      expect(workPerTurn).toEqual(Array(turns).fill(count / turns));
    }
  },
);

longTest("thousands of requests at once are all answered, and leave nothing held", async () => {
  const { port, server } = await startServer({}, { http: echoBody });
  const socket = connect(port, "127.0.0.1");
  onCleanUp(() => socket.destroy());
  let received = "";
  socket.on("data", (bytes) => (received += bytes.toString()));
  socket.write(`${`GET /${"a".repeat(100)} HTTP/1.1\r\n\r\n`.repeat(3000)}GET /last HTTP/1.1\r\n\r\n`);
  await waitFor("the last answer", () => received.endsWith("</last >"));
  expect([received.match(/200 OK/g)?.length, server.chargedMemoryBytes]).toEqual([3001, 0]);
  await server.close(0);
  await waitFor("the unused connection is closed", () => socket.on("error", () => {}).destroyed);
});

test.each([
  ["POST / HTTP/1.1\r\ncontent-length: 1\r\ntransfer-encoding: chunked\r\n\r\n", 400],
  ["POST / HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n", 400],
  ["POST / HTTP/1.1\r\ncontent-length: 0x1\r\n\r\n", 400],
  ["POST / HTTP/1.1\r\ncontent-length : 1\r\n\r\n", 400],
  ["POST / HTTP/1.1\r\ntransfer-encoding: gzip\r\n\r\n", 501],
  [`${CHUNKED}1;x\ny\r\na\r\n0\r\n\r\n`, 400],
  [`${CHUNKED}-1\r\n`, 400],
  [`${CHUNKED}1\r\nab\r\n`, 400],
  [`${CHUNKED}ffffffffffffffffff\r\n`, 413],
])("%j ends the connection with status %d", async (text, status) => {
  const { port } = await startServer({}, { http: echoBody });
  const answer = await exchange(port, [`${text}GET /next HTTP/1.1\r\n\r\n`]);
  expect(answer.match(/HTTP\/1.1 \d+/g)).toEqual([`HTTP/1.1 ${status}`]);
});

const fails: HttpHandler = () => {
  const body = new ReadableStream({
    start: (controller) => controller.enqueue(Buffer.from("a")),
    pull: () => Promise.reject(new Error("failed")),
  });
  return new Response(body, { headers: { "transfer-encoding": "chunked" } });
};

test("an answer that fails after its beginning does not look complete", async () => {
  const { port } = await startServer({}, { http: fails });
  expect(await exchange(port, ["GET / HTTP/1.1\r\n\r\n"])).not.toContain("0\r\n\r\n");
});

test("an endless answer arrives in pieces, over HTTP/1 and HTTP/2, and ends with its client", async () => {
  let ended = 0;
  const { port } = await startServer(
    {},
    {
      http: () => {
        let count = 0;
        const body = new ReadableStream({
          pull(controller) {
            count += 1;
            // The third piece never comes.
            if (count > 2) return new Promise(() => {});
            controller.enqueue(Buffer.from(String(count)));
            return Promise.resolve();
          },
          cancel() {
            ended += 1;
          },
        });
        return new Response(body, { headers: { "transfer-encoding": "chunked" } });
      },
    },
  );
  const reader = (await fetch(`http://127.0.0.1:${port}/`)).body?.getReader();
  let text = "";
  while (text.length < 2) text += Buffer.from((await reader?.read())?.value ?? []).toString();
  await reader?.cancel();
  const session = connectHttp2(`http://127.0.0.1:${port}`);
  onCleanUp(() => session.destroy());
  const request = session.request({ ":path": "/" });
  const received = await new Promise<string>((resolve) => {
    let bytes = "";
    request.on("data", (part: Buffer) => {
      bytes += part.toString();
      if (bytes.length === 2) resolve(bytes);
    });
  });
  request.close(8);
  expect([text, received]).toEqual(["12", "12"]);
  const socket = connect(port, "127.0.0.1");
  onCleanUp(() => socket.destroy());
  // The server answers the end with a reset.
  socket.on("error", () => {});
  socket.on("data", () => socket.end());
  socket.write("GET / HTTP/1.1\r\n\r\n");
  await waitFor("all have ended", () => ended === 3);
});

test("an HTTP/1 request may arrive in pieces", async () => {
  const { port } = await startServer({}, { http });
  const answer = await exchange(port, ["P", "U", "T /a HT", "TP/1.1\r\nconnection: close\r", "\n\r", "\n"]);
  expect(answer).toStartWith("HTTP/1.1 200");
  expect(answer).toEndWith("\r\n\r\nPUT /a");
});

test("anything else closes the connection", async () => {
  const { port } = await startServer({}, { http });
  const beginnings = [
    "INVALID CONNECTION PREFACE\r\n\r\n",
    "\x16\x03\x01".repeat(4000),
    "GET / HTTP/3\r\n\r\n",
    "PRI * HTTP/3.0\r\n\r\n",
    "GET / HTTP/1.1\r\nauthorization: a\0b\r\n\r\n",
    "GET / HTTP/1.1\r\nauthorization: a\nb\r\n\r\n",
  ];
  for (const beginning of beginnings) expect(await exchange(port, [beginning])).not.toContain("200");
  expect(await exchange(port, ["INVALID CONNECTION PREFACE\r\n\r\n"])).toBe("");
});

test("a client that sends nonsense sees the end of the connection, not an error of the network", async () => {
  const { port } = await startServer({}, { http });
  const { promise, resolve } = Promise.withResolvers<string>();
  const socket = connect(port, "127.0.0.1", () => socket.write("NONSENSE\r\n\r\n"));
  onCleanUp(() => socket.destroy());
  socket.on("end", () => resolve("end"));
  socket.on("error", ({ message }) => resolve(message));
  socket.resume();
  expect(await promise).toBe("end");
});

test("HTTP/2 requests are answered", async () => {
  const { port } = await startServer({}, { http });
  const session = connectHttp2(`http://127.0.0.1:${port}`);
  onCleanUp(() => session.destroy());
  for (const [method, path, status] of [
    ["GET", "/health", 200],
    ["POST", "/missing", 404],
  ] as const) {
    const request = session.request({ ":method": method, ":path": path });
    const headers = new Promise<Record<string, unknown>>((resolve) => request.once("response", resolve));
    request.end(method === "POST" ? "x".repeat(200_000) : undefined);
    let body = "";
    for await (const part of request) body += String(part);
    expect([(await headers)[":status"], (await headers)["x-test"], body]).toEqual([
      status,
      "yes",
      `${method} ${path}`,
    ]);
  }
});

test("gRPC-Web is not gRPC", async () => {
  const { port } = await startServer({}, { http });
  const response = await fetch(`http://127.0.0.1:${port}/a`, {
    method: "POST",
    headers: { "content-type": "application/grpc-web" },
  });
  expect(await response.text()).toBe("POST /a");
});

test("a body that is shorter than announced resets the stream", async () => {
  const { port } = await startServer({}, { http });
  const peer = rawClient(port);
  peer.headers(1, { ":method": "POST", ":scheme": "http", ":path": "/", "content-length": "5" });
  peer.data(1, Buffer.from("four"), true);
  peer.flush();
  await expectReset(peer, 1, ERROR_CODE.protocol);
});

for (const headers of [{}, { "transfer-encoding": "chunked" }]) {
  test(`an answer over HTTP/1 counts as held until it is read, with headers ${JSON.stringify(headers)}`, async () => {
    const body = Buffer.alloc(20_000_000);
    const { port, server } = await startServer({}, { http: () => new Response(body, { headers }) });
    const socket = connect({ port, host: "127.0.0.1", allowHalfOpen: true }).pause();
    onCleanUp(() => socket.destroy());
    socket.write("GET / HTTP/1.1\r\n\r\n");
    await waitFor("the answer is held", () => server.chargedMemoryBytes > 1_000_000);
    socket.resume();
    await waitFor("the answer has left", () => server.chargedMemoryBytes < 1000);
  });
}

test("a body over HTTP/1 in single bytes counts with the memory that they take", async () => {
  const { server } = await startServer();
  const { server: socket } = createMemorySocketPair({});
  onCleanUp(() => socket.destroy());
  server.serve(socket);
  socket.emit("data", Buffer.from("POST / HTTP/1.1\r\ncontent-length: 2000\r\n\r\n"));
  for (let n = 0; n < 1000; n += 1) socket.emit("data", Buffer.from("x"));
  expect(server.chargedMemoryBytes).toBeGreaterThan(100_000);
});
