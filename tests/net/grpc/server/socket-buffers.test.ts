/** What the kernel holds for a connection. Under cgroup v2, it counts against the memory limit of the server. */
import { dlopen } from "bun:ffi";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect, type Socket } from "node:net";
import { release } from "node:os";
import { afterEach, expect, spyOn } from "bun:test";
import { createCa, createCertificate } from "../../../../src/cli/shared/certificates.ts";
import { openTls } from "../../../../src/net/grpc/client/client-socket.ts";
import type { HttpHandler } from "../../../../src/net/grpc/http1/http1.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";
import { SETTING_ID } from "../../../../src/net/grpc/http2/settings.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import type { ByteStream } from "../../../../src/net/grpc/tcp-socket.ts";
import { TlsCredentials } from "../../../../src/net/grpc/tls/tls-credentials.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { needs } from "../../../needs.ts";
import { rawClient } from "../raw-peer.ts";
import { call, closeAll, newClient, onCleanUp, serverOptions, startServer } from "../serving.ts";

const { test } = needs(
  "Linux 5.14",
  process.platform === "linux" && release().localeCompare("5.14", "en", { numeric: true }) >= 0,
);

const MIB = 1024 * 1024;
const MAX_KERNEL_BYTES = 256 * 1024;
const LARGE = Buffer.alloc(16 * MIB, "x");

afterEach(closeAll);

/** The budget of a member with 128 MiB. */
const smallBudget = () => new MemoryBudget(36 * MIB);

/** Stops the clock, because the server lets the buffer grow for a body that takes long, also on a busy machine. */
function stopClock() {
  let nowMs = performance.now();
  const spy = spyOn(performance, "now").mockImplementation(() => nowMs);
  const resume = () => spy.mockRestore();
  onCleanUp(resume);
  return { resume, advance: (ms: number) => void (nowMs += ms) };
}

/** Returns what the kernel says about one end of the only open connection to `port`. */
function kernelView(port: number, end: "server" | "client") {
  const address = `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")}`;
  const row = readFileSync("/proc/net/tcp", "latin1")
    .split("\n")
    .map((line) => line.trim().split(/\s+/))
    .find(([, local, remote, state]) => state === "01" && (end === "server" ? local : remote) === address);
  const [, , , , queues = "", timer = ""] = row ?? [];
  const [sendBytes, receiveBytes] = queues.split(":").map((hex) => Number.parseInt(hex, 16));
  return { sendBytes, receiveBytes, waitsForWindow: timer.startsWith("04") };
}

async function kernelViewOfBlockedServer(port: number) {
  return waitFor("the client's window is full", () => {
    const view = kernelView(port, "server");
    return view.waitsForWindow && view;
  });
}

test("the kernel holds little of an HTTP/1 answer that the client does not read", async () => {
  const { port } = await startServer({}, { http: () => new Response(LARGE), memoryBudget: smallBudget() });
  const socket = connect(port, "127.0.0.1").pause();
  onCleanUp(() => socket.destroy());
  socket.write("GET / HTTP/1.1\r\n\r\n");
  expect((await kernelViewOfBlockedServer(port)).sendBytes).toBeWithin(1, MAX_KERNEL_BYTES);
});

test("the kernel holds little of a gRPC answer for a paused client with large windows", async () => {
  const large = createUnaryMethod((_, served) => {
    served.send(frameMessage(LARGE));
    served.end();
  });
  const { port } = await startServer({ "/large": large }, { memoryBudget: smallBudget() });
  const peer = rawClient(port, [[SETTING_ID.initialWindowBytes, 32 * MIB]]);
  peer.read(false);
  peer.out.appendWindowUpdate(0, 32 * MIB);
  peer.call(1, "/large");
  peer.flush();
  expect((await kernelViewOfBlockedServer(port)).sendBytes).toBeWithin(1, MAX_KERNEL_BYTES);
});

test("the kernel holds little of the HTTP/1 requests that the server does not read yet", async () => {
  const { port } = await startServer(
    {},
    {
      http: ({ target }) => (target === "/slow" ? new Promise<Response>(() => {}) : new Response()),
      memoryBudget: smallBudget(),
    },
  );
  const socket = connect(port, "127.0.0.1");
  onCleanUp(() => socket.destroy());
  const upload = `POST / HTTP/1.1\r\ncontent-length: ${2 * MIB}\r\n\r\n${"x".repeat(2 * MIB)}`;
  const clock = stopClock();
  // The kernel enlarges the buffer of a socket that is read quickly.
  for (let n = 0; n < 5; n++) {
    socket.write(upload);
    await once(socket, "data");
  }
  clock.resume();
  socket.write(`GET /slow HTTP/1.1\r\n\r\n${upload.repeat(20)}`);
  await waitFor("the server's window is full", () => kernelView(port, "client").waitsForWindow);
  expect(kernelView(port, "server").receiveBytes).toBeLessThan(MAX_KERNEL_BYTES);
});

/** Returns the bytes that wait in the kernel for each connection of the server at `port`. */
function queuedBytesAt(port: number): readonly number[] {
  const address = `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")}`;
  return readFileSync("/proc/net/tcp", "latin1")
    .split("\n")
    .map((line) => line.trim().split(/\s+/))
    .filter(([, local, , state]) => state === "01" && local === address)
    .map(([, , , , queues = ""]) => Number.parseInt(queues.split(":")[1] ?? "", 16));
}

async function listen(http: HttpHandler, memoryBudget: MemoryBudget): Promise<number> {
  const server = new GrpcServer({ ...serverOptions(), http, memoryBudget });
  onCleanUp(() => server.close(0));
  return server.listen(["127.0.0.1"], await freePorts(1));
}

const UPLOAD = Buffer.from(`POST / HTTP/1.1\r\ncontent-length: ${MIB}\r\n\r\n${"x".repeat(MIB)}`);

function upload(port: number): Socket {
  const socket = connect(port, "127.0.0.1").on("error", () => {});
  onCleanUp(() => socket.destroy());
  socket.write(UPLOAD);
  return socket;
}

test("I3: the kernel holds little of the large HTTP/1 bodies that wait", async () => {
  const budget = smallBudget();
  budget.httpBodyMemory.scheduleTimeoutCheck = () => {};
  const port = await listen(() => new Promise<Response>(() => {}), budget);
  for (let n = 0; n < 32; n++) upload(port);
  await waitFor("30 bodies wait", () => budget.httpBodyMemory.waitingReservationCount === 30);
  const queued = await waitFor("they have filled their buffers", () => {
    const waiting = queuedBytesAt(port).filter((bytes) => bytes > 0);
    return waiting.length === 30 && waiting;
  });
  expect(Math.max(...queued)).toBeLessThanOrEqual(32 * 1024);
});

test.each([
  [1, "keep-alive"],
  [100, "close"],
])("among %d connections, one whose buffer has grown for a body is told %s", async (count, header) => {
  const budget = smallBudget();
  for (let n = 1; n < count; n++) budget.openAccount(() => {});
  const [answer] = await once(upload(await listen(() => new Response(), budget)), "data");
  expect(String(answer)).toContain(`connection: ${header}`);
});

const NEXT_REQUESTS = {
  "a large body": UPLOAD,
  "a small body": "POST / HTTP/1.1\r\ncontent-length: 1\r\n\r\nx",
  "no body": "GET / HTTP/1.1\r\n\r\n",
};

test.each([
  { budgetMib: 36, first: "slow", count: 2, next: "a large body", header: "keep-alive" },
  { budgetMib: 36, first: "slow", count: 20, next: "a large body", header: "close" },
  { budgetMib: 36, first: "slow", count: 20, next: "a small body", header: "close" },
  { budgetMib: 36, first: "slow", count: 20, next: "no body", header: "close" },
  { budgetMib: 36, first: "quick", count: 20, next: "no body", header: "keep-alive" },
  { budgetMib: 36, first: "quick", count: 100, next: "no body", header: "close" },
  { budgetMib: 512, first: "quick", count: 20, next: "no body", header: "keep-alive" },
  { budgetMib: 512, first: "quick", count: 100, next: "no body", header: "close" },
] as const)(
  "after a $first body, a request with $next is told $header once $count connections share $budgetMib MiB",
  async ({ budgetMib, first, count, next, header }) => {
    const budget = new MemoryBudget(budgetMib * MIB);
    const socket = connect(await listen(() => new Response(), budget), "127.0.0.1");
    onCleanUp(() => socket.destroy());
    const answerTo = async (bytes: string | Buffer) => {
      socket.write(bytes);
      return String((await once(socket, "data"))[0]);
    };
    const clock = stopClock();
    await answerTo(`POST / HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: ${MIB}\r\n\r\n`);
    if (first === "slow") clock.advance(1000);
    expect(await answerTo("x".repeat(MIB))).toContain("connection: keep-alive");
    for (let n = 1; n < count; n++) budget.openAccount(() => {});
    expect(await answerTo(NEXT_REQUESTS[next])).toContain(`connection: ${header}`);
  },
);

function describeReceiveBuffer({ descriptor = -1 }: ByteStream) {
  const [SOL_SOCKET, SO_BUF_LOCK] = [1, 72];
  const libc = dlopen("libc.so.6", {
    getsockopt: { args: ["i32", "i32", "i32", "ptr", "ptr"], returns: "i32" },
  });
  const locks = Int32Array.of(-1);
  libc.symbols.getsockopt(descriptor, SOL_SOCKET, SO_BUF_LOCK, locks, Uint32Array.of(4));
  libc.close();
  return { 0: "grows", 2: "fixed" }[locks[0] ?? -1] ?? "unknown";
}

test("a connection that begins with a small buffer can still open a window of several megabytes", async () => {
  const [IPPROTO_TCP, TCP_INFO, WINDOW_SCALES_OFFSET] = [6, 11, 6];
  const reportWindowScale: HttpHandler = ({ connection: { descriptor = -1 } }) => {
    const libc = dlopen("libc.so.6", {
      getsockopt: { args: ["i32", "i32", "i32", "ptr", "ptr"], returns: "i32" },
    });
    const info = new Uint8Array(8);
    libc.symbols.getsockopt(descriptor, IPPROTO_TCP, TCP_INFO, info, Uint32Array.of(info.length));
    libc.close();
    return Response.json((info[WINDOW_SCALES_OFFSET] ?? 0) >> 4);
  };
  const scaleWithin = async (budget: MemoryBudget) =>
    (await fetch(`http://127.0.0.1:${await listen(reportWindowScale, budget)}`)).json();
  expect(await scaleWithin(smallBudget())).toBe(await scaleWithin(new MemoryBudget(512 * MIB)));
});

test("only HTTP/1 within a small budget has a fixed receive buffer, with and without TLS", async () => {
  await using directory = await temporaryDirectory();
  const ca = await createCa();
  const own = await createCertificate(ca, { commonName: "test", hosts: ["127.0.0.1"], validityDays: 1 });
  const files = { ca: `${directory.path}/ca`, cert: `${directory.path}/cert`, key: `${directory.path}/key` };
  await Promise.all([
    Bun.write(files.ca, ca.cert),
    Bun.write(files.cert, own.cert),
    Bun.write(files.key, own.key),
  ]);
  const credentials = new TlsCredentials(files, () => {});
  const report = createUnaryMethod((_, served) => {
    served.send(frameMessage(Buffer.from(describeReceiveBuffer(served.connection))));
    served.end();
  });
  const buffersWithin = async (memoryBudget: MemoryBudget) => {
    const server = new GrpcServer({
      ...serverOptions({ "/report": report }),
      http: ({ connection }) => new Response(describeReceiveBuffer(connection)),
      tls: { credentials, needsClientCertificate: false, allowsPlain: true },
      memoryBudget,
    });
    const port = await server.listen(["127.0.0.1"], await freePorts(1));
    onCleanUp(() => server.close(0));
    const overHttp1 = async (scheme: string) =>
      (await fetch(`${scheme}://127.0.0.1:${port}/`, { tls: { ca: ca.cert } })).text();
    const overGrpc = async (options = {}) => (await call(newClient(port, options), "/report", "")).message;
    const open = (address: string) => openTls(address, { credentials, allowsPlain: false });
    return [await overHttp1("http"), await overHttp1("https"), await overGrpc(), await overGrpc({ open })];
  };
  expect(await buffersWithin(smallBudget())).toEqual(["fixed", "fixed", "grows", "grows"]);
  expect(await buffersWithin(new MemoryBudget(512 * MIB))).toEqual(["grows", "grows", "grows", "grows"]);
});
