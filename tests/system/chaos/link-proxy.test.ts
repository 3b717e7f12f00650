import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { connect, createServer, type AddressInfo, type Server, type Socket } from "node:net";
import { LinkProxy, PASS } from "./link-proxy.ts";
import { waitFor } from "../../harness/waiting.ts";

/** Usually enough for bytes to arrive that should not. A slow machine makes these tests weaker, but never fail. */
const MOMENT_MS = 50;

let target: Server;
/** Connections at the target, in order. */
let accepted: Socket[];
/** Everything that the target has received. */
let received: string;
let proxy: LinkProxy;
let client: Client;

/** A connection through the proxy. */
class Client {
  readonly socket: Socket;
  received = "";
  closed = false;

  constructor(port: number) {
    this.socket = connect(port, "127.0.0.1");
    this.socket.on("data", (bytes: Buffer) => (this.received += bytes.toString()));
    this.socket.on("error", () => {});
    this.socket.on("close", () => (this.closed = true));
  }
}

beforeEach(async () => {
  accepted = [];
  received = "";
  target = createServer((socket) => {
    accepted.push(socket);
    socket.on("error", () => {});
    socket.on("data", (bytes: Buffer) => (received += bytes.toString()));
  });
  await new Promise<void>((resolve) => target.listen(0, "127.0.0.1", resolve));
  proxy = await LinkProxy.to((target.address() as AddressInfo).port);
  client = new Client(proxy.port);
  await waitFor("the connection reaches the target", () => accepted.length === 1);
});

afterEach(async () => {
  client.socket.destroy();
  await proxy.close();
  target.close();
});

describe("the proxy of a link", () => {
  test("passes bytes in both directions, and closes both sides when one is closed", async () => {
    client.socket.write("there");
    accepted[0]?.write("back");
    await waitFor("both texts arrive", () => received === "there" && client.received === "back");
    accepted[0]?.end();
    await waitFor("the client is disconnected", () => client.closed);
  });

  test("passes more bytes than fit into a buffer, complete and in order", async () => {
    const text = Array.from({ length: 400_000 }, (_, i) => String(i)).join(",");
    client.socket.write(text);
    await waitFor("everything arrives", () => received.length === text.length);
    expect(received === text).toBe(true);
  });

  test("hold: stops one direction, and delivers its bytes in order afterwards", async () => {
    proxy.treat("forward", { kind: "hold" });
    client.socket.write("a");
    accepted[0]?.write("back");
    await waitFor("the other direction works", () => client.received === "back");
    client.socket.write("b");
    await Bun.sleep(MOMENT_MS);
    expect(received).toBe("");
    proxy.treat("forward", PASS);
    await waitFor("the held bytes arrive", () => received === "ab");
  });

  test("swallow: loses bytes, hides that the connection was closed, and resets it afterwards", async () => {
    proxy.treat("backward", { kind: "swallow" });
    accepted[0]?.write("lost");
    accepted[0]?.end();
    client.socket.write("there");
    await waitFor("the other direction works", () => received === "there");
    await Bun.sleep(MOMENT_MS);
    expect([client.received, client.closed]).toEqual(["", false]);
    proxy.treat("backward", PASS);
    await waitFor("the connection is reset", () => client.closed);
    expect(client.received).toBe("");
  });

  test("the treatment also applies to new connections", async () => {
    proxy.treat("forward", { kind: "hold" });
    const later = new Client(proxy.port);
    later.socket.write("later");
    await waitFor("the new connection is accepted", () => accepted.length === 2);
    await Bun.sleep(MOMENT_MS);
    expect(received).toBe("");
    proxy.treat("forward", PASS);
    await waitFor("the text arrives", () => received === "later");
    later.socket.destroy();
  });

  test("delay: every byte takes at least this long", async () => {
    proxy.treat("forward", { kind: "delay", delayMs: 80 });
    const fromMs = performance.now();
    client.socket.write("slow");
    await waitFor("the text arrives", () => received === "slow");
    expect(performance.now() - fromMs).toBeGreaterThanOrEqual(80);
  });

  test("throttle: delivers at most this many bytes per second", async () => {
    proxy.treat("forward", { kind: "throttle", bytesPerSecond: 50_000 });
    const fromMs = performance.now();
    client.socket.write("x".repeat(20_000));
    await waitFor("everything arrives", () => received.length === 20_000);
    expect(performance.now() - fromMs).toBeGreaterThanOrEqual(200);
  });

  test("reset closes all connections, and new ones work", async () => {
    proxy.reset();
    await waitFor("the client is disconnected", () => client.closed);
    client = new Client(proxy.port);
    client.socket.write("again");
    await waitFor("the text arrives", () => received === "again");
  });

  test("closes connections when the target does not listen, and frees its port when it is closed", async () => {
    for (const socket of accepted) socket.destroy();
    await new Promise((resolve) => target.close(resolve));
    await waitFor("the client is disconnected", () => client.closed);
    client = new Client(proxy.port);
    await waitFor("a new connection is closed, too", () => client.closed);
    const { port } = proxy;
    await proxy.close();
    const refused = new Client(port);
    await waitFor("the port is free", () => refused.closed);
    proxy = await LinkProxy.to(1);
  });
});
