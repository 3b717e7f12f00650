import { afterEach, expect, test } from "bun:test";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import {
  streamingMethodAnsweringInOrder,
  type RequestMessageHandler,
} from "../../../../src/net/grpc/server/answering-method.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { GrpcError, STATUS } from "../../../../src/net/grpc/status.ts";
import { call, newClient, closeAll, startServer } from "../serving.ts";
import { longTest } from "../../../long-test.ts";

const PATH = "/test.Service/Answer";

afterEach(closeAll);

/** Sends the texts on one stream, ends it, and resolves to the answers. */
async function answersTo(texts: readonly string[], serve: RequestMessageHandler): Promise<string[]> {
  const { port } = await startServer({
    [PATH]: streamingMethodAnsweringInOrder(() => serve, new FairScheduler()),
  });
  const stream = new ClientStream(newClient(port), PATH, { timeoutMs: 60_000 });
  for (const text of texts) stream.call.send(frameMessage(Buffer.from(text)));
  stream.call.halfClose();
  return Array.fromAsync(stream, String);
}

longTest("answers keep the order of the messages, and at most 1,000 are served at a time", async () => {
  const texts = Array.from({ length: 2500 }, (_, n) => `${n}`);
  const waiting: (() => void)[] = [];
  let [served, most] = [0, 0];
  const answers = await answersTo(texts, (request) => {
    const { promise, resolve } = Promise.withResolvers<Buffer>();
    most = Math.max(
      most,
      waiting.push(() => resolve(request)),
    );
    served += 1;
    if (waiting.length === 1000 || served === texts.length)
      setImmediate(() =>
        waiting
          .splice(0)
          .toReversed()
          .map((answer) => answer()),
      );
    return promise;
  });
  expect([answers, most]).toEqual([texts, 1000]);
});

test("a stream without messages succeeds", async () => {
  expect(await answersTo([], async (request) => request)).toEqual([]);
});

test("an error ends the stream with its status", async () => {
  const answers = answersTo(["a"], () => Promise.reject(new GrpcError(STATUS.notFound, "no such thing")));
  await expect(answers).rejects.toMatchObject({ status: STATUS.notFound });
});

test("a call that is counted late, as after it was held, brings the bytes that it has received", async () => {
  const traffic = { sentBytes: 0, receivedBytes: 0 };
  const countingLate = streamingMethodAnsweringInOrder(
    (served) => async (request) => {
      served.attachTrafficCounters(traffic, { sent: 0, received: 0 });
      return request;
    },
    new FairScheduler(),
  );
  const { port } = await startServer({ [PATH]: countingLate });
  await call(newClient(port), PATH, "abc");
  expect(traffic).toEqual({ sentBytes: 8, receivedBytes: 8 });
});
