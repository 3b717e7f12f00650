/** Answers requests over HTTP/1: health checks, metrics, JSON, and browsers without TLS. */
import type { EventEmitter } from "node:events";
import type { MemoryAccount } from "./http2/memory-budget.ts";
import type { ByteStream } from "./tcp-socket.ts";

/** A request that is not gRPC. */
export interface HttpRequest {
  readonly method: string;
  /** The path and the query. */
  readonly target: string;
  /** `name` is in lower case. */
  readonly header: (name: string) => string | null;
  readonly body: Buffer;
  readonly connection: ByteStream;
  /** Emits "close" when the client gives up, or has got the answer. */
  readonly exchange: Receiver;
  /** Counts bytes that are kept for this request; negative when they are not kept any more. */
  readonly hold: (bytes: number) => void;
}

/** The promise must not reject. With the header `transfer-encoding`, each piece of the body is sent at once, and the last one may take for ever. */
export type HttpHandler = (request: HttpRequest) => Response | Promise<Response>;

/** Longer heads are not for us: there is nothing here that needs cookies. */
const MAX_HEAD_BYTES = 8192;

/** Enough for the largest request to etcd in base64. */
export const MAX_BODY_BYTES = 4 * 1024 * 1024;

/** What a chunk of the body takes in memory beside its bytes. */
export const CHUNK_BYTES = 128;

export interface Http1Options {
  readonly memory: MemoryAccount;
  readonly handle: HttpHandler;
  /** Starts or stops the timeout that closes the connection. It does not run while the client waits for this side. */
  readonly setTimed: (isTimed: boolean) => void;
}

/** Answers one request, whose first bytes are given, and closes the connection. */
export function serveHttp1(socket: ByteStream, firstBytes: Buffer, options: Http1Options): void {
  const { memory } = options;
  const received: Buffer[] = [];
  let head: Head | null = null;
  let missingBytes = 0;
  socket.once("close", () => memory.close());
  const read = (bytes: Buffer): void => {
    received.push(bytes);
    memory.add(bytes.length + CHUNK_BYTES);
    if (head === null) {
      const start = Buffer.concat(received.splice(0));
      const end = start.indexOf("\r\n\r\n");
      if (end === -1) {
        received.push(start);
        if (start.length > MAX_HEAD_BYTES) socket.destroy();
        return;
      }
      head = parseHead(start.toString("latin1", 0, end));
      // Not `destroy`, which a client takes for a failure of the network.
      if (head === null) return stop(() => socket.end());
      const length = Number(head.header("content-length") ?? 0);
      if (head.header("transfer-encoding") !== null || !(length >= 0)) return stop(() => refuse(socket, 411));
      if (length > MAX_BODY_BYTES) return stop(() => refuse(socket, 413));
      received.push(start.subarray(end + 4));
      missingBytes = length - (start.length - end - 4);
      if (missingBytes > 0 && head.header("expect") === "100-continue") {
        socket.write(Buffer.from("HTTP/1.1 100 Continue\r\n\r\n"));
      }
    } else {
      missingBytes -= bytes.length;
    }
    if (missingBytes > 0) return;
    const request = { ...head, body: Buffer.concat(received), connection: socket, exchange: socket };
    stop(() => void answer({ ...request, hold: (held) => memory.add(held) }, options));
  };
  const stop = (then: () => void): void => {
    socket.off("data", read);
    then();
  };
  socket.on("data", read);
  read(firstBytes);
}

type Head = Pick<HttpRequest, "method" | "target" | "header">;

/** Returns null for what is not HTTP/1. */
function parseHead(text: string): Head | null {
  const [first = "", ...lines] = text.split("\r\n");
  const [, method, target] = /^([A-Z]+) (\S+) HTTP\/1\.[01]$/.exec(first) ?? [];
  // As over HTTP/2, headers have values that can be passed on.
  if (method === undefined || target === undefined || lines.some((line) => /[\0\r\n]/.test(line)))
    return null;
  const header = (name: string): string | null => {
    const line = lines.find((each) => each.toLowerCase().startsWith(`${name}:`));
    return line === undefined ? null : line.slice(name.length + 1).trim();
  };
  return { method, target, header };
}

function refuse(socket: ByteStream, status: number): void {
  socket.write(headOf(new Response(null, { status }), ["content-length: 0"]));
  socket.end();
}

async function answer(request: HttpRequest, { memory, handle, setTimed }: Http1Options): Promise<void> {
  const { connection: socket, method } = request;
  const write = (bytes: Buffer): boolean => {
    if (socket.write(bytes)) return true;
    memory.addUnsent(bytes.length);
    socket.once("drain", () => memory.addUnsent(-bytes.length));
    return false;
  };
  const hungUp = new Promise((resolve) => socket.once("end", resolve));
  setTimed(false);
  // A client that has closed its side may be gone, or may still read.
  void hungUp.then(() => setTimed(true));
  const response = await handle(request);
  if (response.headers.has("transfer-encoding")) {
    // A watch without events writes nothing, and would never notice that its client is gone.
    void hungUp.then(() => socket.destroy());
    socket.write(headOf(response, []));
    await sendPieces(response, socket, (piece) => {
      const size = Buffer.from(`${piece.length.toString(16)}\r\n`);
      return write(Buffer.concat([size, piece, Buffer.from("\r\n")]));
    });
    socket.write(Buffer.from("0\r\n\r\n"));
  } else {
    const body = Buffer.from(await response.arrayBuffer());
    const head = headOf(response, [`content-length: ${body.length}`]);
    write(method === "HEAD" ? head : Buffer.concat([head, body]));
  }
  setTimed(true);
  socket.end();
}

function headOf(response: Response, more: readonly string[]): Buffer {
  const lines = [`HTTP/1.1 ${response.status} ${response.statusText}`, "connection: close", ...more];
  for (const [name, value] of response.headers.entries()) lines.push(`${name}: ${value}`);
  return Buffer.from(`${lines.join("\r\n")}\r\n\r\n`, "latin1");
}

/** What takes the pieces of a body: it emits "drain" and "close" as a ByteStream does. */
type Receiver = EventEmitter & Pick<ByteStream, "destroyed">;

/** `send` returns false if not all bytes could leave. Resolves when everything was sent, or the receiver is gone. */
export async function sendPieces(
  { body }: Response,
  receiver: Receiver,
  send: (piece: Uint8Array) => boolean,
): Promise<void> {
  if (body === null) return;
  const reader = body.getReader();
  let goOn: (() => void) | null = null;
  receiver.on("drain", () => goOn?.());
  receiver.on("close", () => {
    void reader.cancel();
    goOn?.();
  });
  if (receiver.destroyed) await reader.cancel();
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    if (send(read.value) || receiver.destroyed) continue;
    await new Promise<void>((resolve) => {
      goOn = resolve;
    });
  }
}
