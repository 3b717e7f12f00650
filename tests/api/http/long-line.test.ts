/** A line of a JSON stream is one HTTP chunk, whatever its size. */
import { afterEach, expect, spyOn } from "bun:test";
import { once } from "node:events";
import { connect } from "node:net";
import { jsonGateway } from "../../../src/api/http/json-gateway.ts";
import { memoryShares } from "../../../src/base/process/memory-shares.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { createStreamingMethod } from "../../../src/net/grpc/server/streaming-method.ts";
import { longTest } from "../../long-test.ts";
import { closeAll, startServer, type TestServer } from "../../net/grpc/serving.ts";

afterEach(closeAll);

const MIB = 1024 * 1024;
const SMALL = ["a"];
/** Many small events, and values that are converted in several steps. Their JSON has more than 8 MiB. */
const LARGE = [
  ...Array.from({ length: 5000 }, (_, n) => `v${n}`),
  ...[1, 2, 3].map((n) => "x".repeat(2.5 * MIB + n)),
];

/** Watches a server that sends one response for each list of values. Resolves to the body as it is on the wire. */
async function watch(version: string, responses: readonly (readonly string[])[]): Promise<string> {
  const method = createStreamingMethod(async (stream) => {
    for (const values of responses) {
      const events = values.map((value) =>
        encodeMessage([[11, encodeMessage([[2, encodeMessage([[5, value]])]])]]),
      );
      await stream.send(frameMessage(Buffer.concat(events)));
    }
  });
  const started: TestServer = await startServer(
    { "/etcdserverpb.Watch/Watch": method },
    { http: jsonGateway((connection) => started.server.serve(connection)) },
  );
  const socket = connect(started.port, "127.0.0.1");
  const parts: Buffer[] = [];
  socket.on("data", (bytes: Buffer) => parts.push(bytes));
  socket.write(
    `POST /v3/watch HTTP/${version}\r\nhost: a\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}`,
  );
  await once(socket, "close");
  const answer = Buffer.concat(parts).toString();
  return answer.slice(answer.indexOf("\r\n\r\n") + 4);
}

/** Parses each chunk alone, as etcd3gw does. */
function parseChunks(body: string): readonly unknown[] {
  const lines = body.split("\r\n");
  expect(lines.splice(-3)).toEqual(["0", "", ""]);
  return lines.flatMap((line, at) => {
    if (at % 2 === 0) return [];
    expect(line.length).toBe(Number.parseInt(lines[at - 1] ?? "", 16));
    return [JSON.parse(line)];
  });
}

function lineOf(values: readonly string[]): object {
  return { result: { events: values.map((value) => ({ kv: { value: btoa(value) } })) } };
}

longTest("each response of a watch is one chunk, also above 8 MiB", async () => {
  const responses = [LARGE, SMALL, LARGE];
  expect(parseChunks(await watch("1.1", responses))).toEqual(responses.map(lineOf));
});

longTest(
  "a response that does not fit into memory ends the watch with an error, unless it needs no chunk",
  async () => {
    const shares = { ...memoryShares.get(), trafficBytes: 8 * MIB };
    using _ = spyOn(memoryShares, "get").mockReturnValue(shares);
    const fitting = ["x".repeat(3 * MIB)];
    expect(parseChunks(await watch("1.1", [fitting, LARGE, SMALL]))).toEqual([
      lineOf(fitting),
      { error: { code: 8, message: expect.stringContaining('watch with "fragment": true') } },
    ]);
    expect(JSON.parse(await watch("1.0", [LARGE]))).toEqual(lineOf(LARGE));
  },
);
