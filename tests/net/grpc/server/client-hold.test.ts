import { afterEach, expect, test } from "bun:test";
import { once } from "node:events";
import { createServer, type Socket } from "node:net";
import { createSecureContext } from "node:tls";
import {
  monitorIdleConnection,
  type IdleConnectionEndReason,
} from "../../../../src/net/grpc/client/client-hold.ts";
import {
  openPlaintextSocket,
  openTls,
  type ClientTls,
} from "../../../../src/net/grpc/client/client-socket.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { closeAll, onCleanUp } from "../serving.ts";

const EMPTY_SETTINGS = Buffer.from([0, 0, 0, 4, 0, 0, 0, 0, 0]);

const TLS = { credentials: { context: createSecureContext() }, allowsPlain: false } as ClientTls;

afterEach(closeAll);

function endOf(port: number, tls: boolean): Promise<IdleConnectionEndReason> {
  const address = `127.0.0.1:${port}`;
  const socket = tls ? openTls(address, TLS) : openPlaintextSocket(address);
  return new Promise((resolve) => void monitorIdleConnection(socket, resolve));
}

async function listen(accept: (socket: Socket) => void): Promise<number> {
  const port = await freePorts(1);
  const server = createServer((socket) => accept(socket.on("error", () => {}).resume()));
  await once(server.listen(port, "127.0.0.1"), "listening");
  onCleanUp(() => void server.close());
  return port;
}

test.each([false, true])(
  "E12: a closed port refuses, and so does a proxy that closes (TLS: %p)",
  async (tls) => {
    expect(await endOf(await freePorts(1), tls)).toBe("refused");
    expect(await endOf(await listen((socket) => socket.end()), tls)).toBe("refused");
    expect(await endOf(await listen((socket) => socket.resetAndDestroy()), tls)).toBe("refused");
  },
);

test("E12: a connection on which the server has answered is closed, not refused", async () => {
  expect(await endOf(await listen((socket) => socket.end(EMPTY_SETTINGS)), false)).toBe("closed");
});

test.each([false, true])("E12: an answer in another protocol is no refusal (TLS: %p)", async (tls) => {
  const port = await listen((socket) => socket.write("HTTP/1.1 400 Bad Request\r\n\r\n"));
  expect(await endOf(port, tls)).toBe("failed");
});

test("a connection that its holder closes reports no end", async () => {
  const accepted = Promise.withResolvers<Socket>();
  const ends: IdleConnectionEndReason[] = [];
  const close = monitorIdleConnection(
    openPlaintextSocket(`127.0.0.1:${await listen(accepted.resolve)}`),
    (end) => ends.push(end),
  );
  const socket = await accepted.promise;
  close();
  await once(socket, "close");
  expect(ends).toEqual([]);
});
