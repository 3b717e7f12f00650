import { expect, test } from "bun:test";
import type { SocketHandler } from "bun";
import { requireDefined } from "../../../src/base/assert.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

/** Connects two processes. Each end records the bytes and the other events that it gets. */
async function connect(site: ClusterSite) {
  const newEnd = (host: string) => {
    const seen = { text: "", events: [] as string[] };
    const handler: SocketHandler<unknown> = {
      open: (socket) => void (socket.data = host),
      data: (_, bytes) => void (seen.text += bytes.toString()),
      drain: () => void seen.events.push("drain"),
      end: () => void seen.events.push("end"),
      close: () => void seen.events.push("close"),
    };
    return { process: site.network.startProcess(host), handler, seen };
  };
  const [client, server] = [newEnd("client"), newEnd("server")];
  server.process.run(() => Bun.listen({ hostname: "0.0.0.0", port: 80, socket: server.handler }));
  const hostname = site.network.simDns.ipOf("server");
  await client.process.run(() => Bun.connect({ hostname, port: 80, socket: client.handler }));
  await site.sleep(100);
  const [first] = client.process.sockets;
  const socket = requireDefined(first, "the client is connected");
  const write = (text: string): number => socket.write(Buffer.from(text), 0, text.length);
  return { socket, write, client: client.seen, server: server.seen };
}

test("bytes arrive once and in order, across random latencies and a partition, and then the end", () =>
  atSite(1, async (site) => {
    const { socket, write, server } = await connect(site);
    const texts = Array.from({ length: 200 }, (_, n) => `${n},`);
    for (const text of texts.slice(0, 100)) write(text);
    await site.sleep(100);
    site.isolatedHosts.add("server");
    for (const text of texts.slice(100)) write(text);
    socket.shutdown();
    await site.sleep(1000);
    expect(server).toEqual({ text: texts.slice(0, 100).join(""), events: [] });
    site.isolatedHosts.clear();
    await site.sleep(2000);
    expect(server).toEqual({ text: texts.join(""), events: ["end"] });
  }));

test("a peer that does not read blocks writes until it reads again", () =>
  atSite(1, async (site) => {
    const { socket, write, client, server } = await connect(site);
    socket.bufferBytes = 4;
    socket.peer.pause();
    expect(write("abcdef")).toBe(4);
    await site.sleep(100);
    expect([write("ef"), server.text, client.events]).toEqual([0, "", []]);
    socket.peer.resume();
    await site.sleep(100);
    expect([write("ef"), server.text, client.events]).toEqual([2, "abcd", ["drain"]]);
  }));

test("a killed process resets its connections and closes its ports", () =>
  atSite(1, async (site) => {
    const { socket, write, client } = await connect(site);
    socket.peer.process.kill();
    await site.sleep(100);
    expect([client.events, write("a"), site.network.ports.size]).toEqual([["close"], -1, 0]);
  }));
