import { afterEach, expect, test } from "bun:test";
import type { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { withMultiplexing } from "../../../src/net/grpc/server/multiplexed-method.ts";
import type { ServerCall } from "../../../src/net/grpc/server/server-call.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { call, closeAll, ECHO, newClient, startServer, type Answer } from "./serving.ts";

const PATH = "/test.Service/Many";

afterEach(closeAll);

interface Held {
  readonly text: string;
  readonly stream: ServerCall;
  readonly answer: (outcome: Uint8Array | GrpcError) => void;
}

/** Returns null if the call was not multiplexed. */
function send(client: GrpcClient, text: string, timeoutMs = 60_000, path = PATH): Promise<Answer> | null {
  const { promise, resolve } = Promise.withResolvers<Answer>();
  const isSent = client.tryCallOnSharedStream(
    path,
    frameMessage(Buffer.from(text)),
    timeoutMs,
    (answer, end) => resolve({ ...end, message: answer?.toString() ?? null }),
  );
  return isSent ? promise : null;
}

/** The server echoes requests, and holds those that begin with "hold". `synced` resolves when both ends have read what was sent. */
async function connected(options = {}) {
  const held: Held[] = [];
  const method = withMultiplexing(
    createUnaryMethod((_, each) => each.reply(Buffer.from("ordinary"))),
    (request, stream, answer) => {
      const text = request.toString();
      if (text.startsWith("hold")) held.push({ text, stream, answer });
      else answer(request);
    },
  );
  const { server, port } = await startServer({ [PATH]: method });
  const client = newClient(port, options);
  const synced = () => call(client, ECHO);
  await synced();
  expect(send(client, "offers the stream")).toBeNull();
  await synced();
  return { server, client, held, synced };
}

test("answers find their calls in any order, with their errors, beside ordinary calls", async () => {
  const { client, held, synced } = await connected();
  const answers = [send(client, "hold a"), send(client, "hold b"), send(client, "")];
  expect((await call(client, PATH)).message).toBe("ordinary");
  await synced();
  held[1]?.answer(new GrpcError(STATUS.resourceExhausted, "zu viel\nLast: ü", [], "overloaded"));
  held[0]?.answer(Buffer.from("x".repeat(100_000)));
  expect(await Promise.all(answers)).toMatchObject([
    { message: "x".repeat(100_000), error: null },
    { error: { status: STATUS.resourceExhausted, message: "zu viel\nLast: ü", reason: "overloaded" } },
    { message: "", error: null },
  ]);
});

test("a server that does not know the header gets only ordinary calls, and none from the offer", async () => {
  const served: string[] = [];
  const { port } = await startServer({
    [PATH]: createUnaryMethod((request, each) => {
      served.push(request.toString());
      each.reply(request);
    }),
  });
  const client = newClient(port);
  for (const path of [PATH, PATH, "/test.Service/Unknown", "/test.Service/Unknown", PATH]) {
    await call(client, PATH, "ordinary");
    expect(send(client, "multiplexed", 60_000, path)).toBeNull();
  }
  expect(served).toEqual(Array.from({ length: 5 }, () => "ordinary"));
});

test("the windows of the stream are renewed, and the server holds no memory for answered calls", async () => {
  const { server, client, synced } = await connected();
  const before = server.chargedMemoryBytes;
  const text = "x".repeat(10_000);
  for (let sent = 0; sent < 300; sent++) {
    expect((await send(client, text))?.message).toBe(text);
  }
  await synced();
  expect(server.chargedMemoryBytes).toBe(before);
});

test("R12: a request that needs pacing, or would overtake one, is left to an ordinary call", async () => {
  const { client } = await connected({ pace: { onSlowLink: () => {} } });
  expect(send(client, "x".repeat(10_000))).toBeNull();
  const large = call(client, ECHO, "x".repeat(100_000));
  expect(send(client, "small")).toBeNull();
  await large;
});

test("each call has its own deadline, and a late answer goes to no other call", async () => {
  const { client, held, synced } = await connected();
  const [patient, hasty] = [send(client, "hold patient"), send(client, "hold hasty", 1)];
  expect(await hasty).toMatchObject({ error: { status: STATUS.deadlineExceeded }, isUnprocessed: false });
  await synced();
  for (const { text, answer } of held.toReversed()) answer(Buffer.from(text));
  expect((await patient)?.message).toBe("hold patient");
});

test("C8: whatever status ends the stream, its calls may have been processed, and a new stream follows", async () => {
  const { client, held, synced } = await connected();
  const answer = send(client, "hold");
  await synced();
  held[0]?.stream.fail(new GrpcError(STATUS.permissionDenied, "no"));
  expect(await answer).toMatchObject({ error: { status: STATUS.unavailable }, isUnprocessed: false });
  expect(send(client, "offers the next")).toBeNull();
  await synced();
  expect((await send(client, "again"))?.message).toBe("again");
});

test("a client that closes gets its open answers, and then the server holds nothing", async () => {
  const { server, client, held, synced } = await connected();
  const answer = send(client, "hold");
  await synced();
  client.close();
  expect(send(client, "late")).toBeNull();
  held[0]?.answer(Buffer.from("done"));
  expect((await answer)?.message).toBe("done");
  while (server.chargedMemoryBytes > 0) await Bun.sleep(1);
});
