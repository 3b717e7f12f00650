/** Races in grpc-js that last a few microtasks, so that interruptions.test.ts meets them only rarely. */
import { expect, spyOn, test } from "bun:test";
import { once } from "node:events";
import { createServer, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { Endpoint } from "../../../../src/client/core/endpoint.ts";
import { RPCS } from "../../../../src/client/core/rpcs.ts";
import { newClient } from "../../../../src/client/sdk/client.ts";
import { dialSettingsFor } from "../../../../src/client/sdk/dialing.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { ScriptedServers } from "../sessions/scripted-servers.ts";
import { FrameRelay } from "./frame-relay.ts";

test("a stream that is cancelled as it is made does not stay open at the server", async () => {
  using stack = new DisposableStack();
  const server = createServer().on("stream", (stream: ServerHttp2Stream, headers) => {
    stream.on("error", () => {});
    if (headers[":path"] !== RPCS.watch.path) stream.respond({ "grpc-status": "12" }, { endStream: true });
  });
  stack.defer(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const relay = new FrameRelay((server.address() as AddressInfo).port);
  stack.defer(() => relay.retire());
  const endpoint = new Endpoint(
    { ...dialSettingsFor(null), metadataFor: () => ({}) },
    await relay.listen(),
    1000,
  );
  stack.defer(() => endpoint.abandon());
  await endpoint.connect({ deadline: performance.now() + 60_000 });
  const stream = endpoint.openStream(RPCS.watch).on("error", () => {});
  stream.cancel();
  await endpoint.send(RPCS.members, {}, { deadline: Infinity });
  await waitFor("the end of the stream", () => relay.openStreams === 0);
  expect(endpoint.isUsable).toBe(true);
});

test("a watch survives an error of its stream that has no status", async () => {
  using servers = new ScriptedServers();
  const streams = spyOn(Endpoint.prototype, "openStream");
  const next = newClient(servers.connect()).watch({ key: "k" }).next();
  await servers.pass(100);
  const stream = streams.mock.results[0]?.value as NodeJS.EventEmitter;
  stream.emit("error", new Error("stream.push() after EOF"));
  servers.store.put("k");
  expect((await servers.resultOf(next)).value?.key).toBe("k");
});
