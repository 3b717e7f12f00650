import { afterEach, expect, test } from "bun:test";
import { fileURLToPath } from "node:url";
import { divideDescriptorLimit } from "../../../../src/base/process/descriptors.ts";
import { ConnectionLimit } from "../../../../src/net/grpc/server/connection-limit.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { rawClient } from "../raw-peer.ts";
import { call, closeAll, ECHO, newClient, onCleanUp, startServer } from "../serving.ts";
import { freePorts } from "../../../harness/free-ports.ts";

afterEach(closeAll);

const APPEND = "/test.Service/Append";

test("most descriptors go to connections, and the shares never exceed the limit", () => {
  expect(divideDescriptorLimit(4096).maxIncomingConnections).toBeGreaterThan(3000);
  expect(divideDescriptorLimit(20_000).maxIncomingConnections).toBeGreaterThan(15_000);
  expect(divideDescriptorLimit(Infinity).maxIncomingConnections).toBe(100_000);
  for (const limit of [64, 256, 1024, 65_536]) {
    const { reservedForFilesAndDialing, reservedForPeersAndProbes, maxIncomingConnections } =
      divideDescriptorLimit(limit);
    expect(reservedForFilesAndDialing + reservedForPeersAndProbes + maxIncomingConnections).toBe(limit);
  }
});

test("beyond the limit, clients are refused with the reason, and members and probes are served", async () => {
  const [connectionLimit, reasons, port] = [new ConnectionLimit(1, 3), [] as string[], await freePorts(1)];
  const append = createUnaryMethod((request, served) => {
    served.send(frameMessage(request));
    served.end();
  });
  const { server } = await startServer(
    { [APPEND]: append },
    {
      connectionLimit,
      classifyCaller: (path) => (path === APPEND ? "member" : "client"),
      http: () => new Response("ok"),
      onClientRefused: (_, reason) => void reasons.push(reason),
    },
  );
  await server.listen(["127.0.0.1"], port);
  onCleanUp(() => server.close(0));
  const [first, member] = [newClient(port), newClient(port)];
  expect((await call(first, ECHO)).error).toBeNull();
  expect((await call(newClient(port), ECHO)).error?.message).toContain(
    "too many connections: the limit is 1",
  );
  expect([connectionLimit.refusedConnectionCount, reasons.length]).toEqual([1, 1]);

  expect((await call(member, APPEND)).error).toBeNull();
  const idle = Array.from({ length: 6 }, () => rawClient(port));
  await waitFor("older spare connections close", () => idle.filter((peer) => peer.isClosed).length >= 4);
  // A new connection would be refused this call, so the member still has its first one.
  expect((await call(member, ECHO)).error).toBeNull();
  expect(await (await fetch(`http://127.0.0.1:${port}/livez`)).text()).toBe("ok");

  first.close();
  await waitFor("a new client is served", async () => (await call(newClient(port), ECHO)).error === null);
});

test("a flood of connections leaves file descriptors for files", async () => {
  const port = await freePorts(2);
  const script = fileURLToPath(import.meta.resolve("../few-descriptors.ts"));
  const command = ["sh", "-c", 'ulimit -n 200 && exec "$0" "$@"', process.execPath, script, String(port)];
  const child = Bun.spawn(command, { stdin: "pipe", stdout: "pipe" });
  onCleanUp(() => child.kill());
  await child.stdout.getReader().read();
  const client = newClient(port);
  const openFiles = () => call(client, "/test.Service/Open", "x");
  expect((await openFiles()).message).toBe("x");
  for (const each of [port, port + 1]) {
    const peers = Array.from({ length: 150 }, () => rawClient(each));
    await waitFor("some are refused", () => peers.some((peer) => peer.isClosed));
  }
  expect((await openFiles()).message).toBe("x");
}, 300_000);
