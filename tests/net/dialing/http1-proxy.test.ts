import { expect, test } from "bun:test";
import { once } from "node:events";
import { request } from "node:http";
import { createServer } from "node:http2";
import { createServer as createTcpServer, type AddressInfo } from "node:net";
import { RpcServer } from "../../../src/api/rpc-server.ts";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { callMemberOnce } from "../../../src/net/probe.ts";

const ADVICE = "forward TCP or HTTP/2";

test("both members name a proxy between them that forwards calls as HTTP/1.1", async () => {
  await using stack = new AsyncDisposableStack();
  const logged: string[] = [];
  const member = new RpcServer({ onClientRefused: (_, reason) => logged.push(reason) });
  const port = await member.listen(["127.0.0.1"], 0);
  stack.defer(() => member.close());
  const proxy = createServer((incoming, outgoing) => {
    const headers = { "content-type": incoming.headers["content-type"] };
    const target = { host: "127.0.0.1", port, method: "POST", path: incoming.url, headers };
    incoming.pipe(request(target, (answer) => outgoing.writeHead(answer.resume().statusCode ?? 502).end()));
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  stack.defer(() => void proxy.close());
  const address = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;

  expect((await fetch(`http://127.0.0.1:${port}/other`, { method: "POST" })).status).toBe(404);
  expect(logged).toEqual([]);
  for (const dialer of [
    ANONYMOUS_PLAINTEXT_DIALER,
    ANONYMOUS_PLAINTEXT_DIALER.withExpectedMember({ clusterId: "c", id: 1 }),
  ])
    expect(await callMemberOnce(dialer, address, "Status", {}, 30_000).catch(String)).toContain(ADVICE);
  expect(ANONYMOUS_PLAINTEXT_DIALER.network.peers.getByAddress(address)?.lastDialFailure?.detail).toContain(
    ADVICE,
  );
  expect(logged[0]).toContain(ADVICE);
});

test("a caller names a proxy that accepts only HTTP/1.1", async () => {
  await using proxy = createTcpServer((socket) => {
    socket.on("error", () => {}).once("data", () => socket.end("HTTP/1.1 400 Bad Request\r\n\r\n"));
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  const address = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  expect(
    await callMemberOnce(ANONYMOUS_PLAINTEXT_DIALER, address, "Status", {}, 30_000).catch(String),
  ).toContain("answers with HTTP/1");
});
