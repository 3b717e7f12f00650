/** The API of etcd with JSON. With ETCD=host:port of a new etcd, the tests judge it instead of RaftKV. */
import { connect } from "node:http2";
import { connect as connectTcp, type Socket } from "node:net";
import { afterAll, beforeAll, expect, test } from "bun:test";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { GrpcServer } from "../../../src/net/grpc/server/server.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { jsonGateway } from "../../../src/api/http/json-gateway.ts";
import { waitFor } from "../../harness/waiting.ts";
import { serverOptions } from "../../net/grpc/serving.ts";
import { longTest } from "../../long-test.ts";
import { EtcdTarget, IS_ETCD, onlyRaftKv } from "./etcd-target.ts";

let cluster: EtcdTarget;

beforeAll(async () => {
  cluster = await EtcdTarget.start();
});

afterAll(() => cluster.close());

const base64 = (text: string): string => Buffer.from(text).toString("base64");

function post(path: string, request: object | string, headers = {}): Promise<Response> {
  return fetch(`http://${cluster.addressOf(0)}/v3/${path}`, {
    method: "POST",
    body: typeof request === "string" ? request : JSON.stringify(request),
    headers,
    keepalive: false,
  });
}

/** Resolves to the status and the response. */
async function call(
  path: string,
  request: object | string = {},
  headers = {},
): Promise<readonly [number, unknown]> {
  const response = await post(path, request, headers);
  return [response.status, await response.json()];
}

const HEADER = {
  cluster_id: expect.stringMatching(/^\d+$/),
  member_id: expect.stringMatching(/^\d+$/),
  revision: expect.stringMatching(/^\d+$/),
  raft_term: expect.stringMatching(/^\d+$/),
};

test("keys are written and read with JSON", async () => {
  const key = base64("json/a");
  expect(await call("kv/put", { key, value: base64("1") })).toEqual([200, { header: HEADER }]);
  const [, found] = await call("kv/range", { key });
  expect(found).toEqual({
    header: HEADER,
    kvs: [
      {
        key,
        value: base64("1"),
        create_revision: expect.any(String),
        mod_revision: expect.any(String),
        version: "1",
      },
    ],
    count: "1",
  });
  const txn = {
    compare: [{ key, target: "VALUE", result: "EQUAL", value: base64("1") }],
    success: [{ request_delete_range: { key } }],
  };
  expect(await call("kv/txn", txn)).toEqual([
    200,
    {
      header: HEADER,
      succeeded: true,
      responses: [{ response_delete_range: { header: { revision: expect.any(String) }, deleted: "1" } }],
    },
  ]);
  expect(await call("kv/range", { key })).toEqual([200, { header: HEADER }]);
});

test("names in camel case, base64 for URLs and numbers of 64 bits are understood", async () => {
  const lease = "9007199254740993";
  await call("lease/grant", `{"ID": ${lease}, "TTL": 600}`);
  await call("kv/txn", { success: [{ requestPut: { key: "_-8", lease } }] });
  expect(await call("../v3beta/kv/range", { key: "/w==", rangeEnd: "AA==" })).toMatchObject([
    200,
    { kvs: [{ key: "/+8=", lease }] },
  ]);
});

test("I5: a put with a lease that is no number writes nothing", async () => {
  const key = base64("json/zz");
  expect(await call("kv/put", { key, lease: "zz" })).toMatchObject([400, { code: 3 }]);
  expect(await call("kv/range", { key })).toEqual([200, { header: HEADER }]);
});

test("I5: operands at the ends of int64 keep their meaning in the log", async () => {
  const key = base64("json/ends");
  const compare = [
    { key, result: "LESS", version: "9223372036854775807" },
    { key, result: "GREATER", version: "-9223372036854775808" },
  ];
  expect(await call("kv/txn", { compare, success: [{ request_put: { key } }] })).toMatchObject([
    200,
    { succeeded: true },
  ]);
});

test("the deepest transaction is answered", async () => {
  let txn: object = { success: [{ request_range: { key: "YQ==" } }] };
  for (let depth = 1; depth < 128; depth++) txn = { success: [{ request_txn: txn }] };
  const response = await post("kv/txn", txn);
  expect((await response.text()).match(/succeeded/g)).toHaveLength(128);
});

onlyRaftKv.test("a second request is not dropped in silence", async () => {
  const message = "Put takes one request, but the body has 2";
  expect(await call("kv/put", '{"key":"YQ=="}{"key":"Yg=="}')).toEqual([400, { code: 3, message }]);
});

test("errors have the code and the text of etcd", async () => {
  for (const [path, request, status, code, message] of [
    ["kv/put", {}, 400, 3, "etcdserver: key is not provided"],
    ["lease/revoke", { ID: "77" }, 404, 5, "etcdserver: requested lease not found"],
    [
      "kv/range",
      { key: "YQ==", revision: "1000" },
      400,
      11,
      "etcdserver: mvcc: required revision is a future revision",
    ],
  ] as const) {
    expect(await call(path, request)).toEqual([status, expect.objectContaining({ code, message })]);
  }
  expect((await post("kv/put", "{")).status).toBe(400);
  expect((await post("kv/unknown", "{}")).status).toBe(404);
});

onlyRaftKv.test("JSON that takes long to decode is refused", async () => {
  const compare = Array.from({ length: 10_000 }, () => ({}));
  for (const [path, request, message] of [
    ["kv/range", '{"key":{"length":1}}', "key must be a single value"],
    ["kv/txn", { compare }, "too many elements"],
  ] as const) {
    expect(await call(path, request)).toEqual([400, { code: 3, message }]);
  }
});

longTest("requests that arrive together do not delay everything else until all are decoded", async () => {
  const handle = jsonGateway(() => {});
  const { server: connection } = createMemorySocketPair({});
  const compare = Array.from({ length: 9000 }, () => ({}));
  const body = Buffer.from(JSON.stringify({ compare, success: 1 }));
  const request = {
    method: "POST",
    target: "/v3/kv/txn",
    header: () => null,
    headerNames: () => [],
    body,
    connection,
  };
  let turns = 0;
  const timer = setInterval(() => (turns += 1), 0);
  await Promise.all(
    Array.from({ length: 300 }, () =>
      handle({ ...request, responseEvents: connection, chargeMemory() {}, abortUnread() {} }),
    ),
  );
  clearInterval(timer);
  expect(turns).toBeGreaterThan(5);
});

longTest("a large range and a large transaction are answered whole", async () => {
  const values = [1024 * 1024, 49_152, 49_140, 1, ...Array.from({ length: 6 }, () => 1_000_001)].map(
    (size, at) => Buffer.alloc(size, `${at}?~`).toString("base64"),
  );
  for (const [at, value] of values.entries()) await call("kv/put", { key: base64(`large/${at}`), value });
  const small = Array.from({ length: 128 }, (_, at) => ({
    key: base64(`large/s${at + 100}`),
    value: base64("v".repeat(900)),
  }));
  await call("kv/txn", { success: small.map((request_put) => ({ request_put })) });
  const kvs = [...values.map((value, at) => ({ key: base64(`large/${at}`), value })), ...small];
  const range = { key: base64("large/"), range_end: base64("large0") };
  expect(await call("kv/range", range)).toMatchObject([200, { header: HEADER, kvs, count: "138" }]);
  const success = [
    { request_range: { ...range, limit: 3 } },
    { request_txn: { success: [{ request_range: range }] } },
  ];
  const responses = [
    { response_range: { kvs: kvs.slice(0, 3), more: true } },
    { response_txn: { succeeded: true, responses: [{ response_range: { kvs } }] } },
  ];
  expect(await call("kv/txn", { success })).toMatchObject([200, { succeeded: true, responses }]);
});

test("Status has the fields of etcd 3.7, and RangeStream has no route", async () => {
  const fields = { storageVersion: "3.7.0", dbSizeQuota: expect.any(String), downgradeInfo: {} };
  expect(await call("maintenance/status")).toMatchObject([200, fields]);
  expect(await call("kv/rangestream")).toEqual([404, { code: 5, message: "Not Found" }]);
});

onlyRaftKv.test("WebSockets are refused by name", async () => {
  const response = await fetch(`http://${cluster.addressOf(0)}/v3/watch`, {
    headers: { upgrade: "websocket" },
  });
  expect([response.status, await response.text()]).toEqual([501, expect.stringContaining("WebSockets")]);
});

test("a watch reports each change on a line, until the client goes", async () => {
  const key = base64("json/w");
  const response = await post("watch", { create_request: { key } });
  const reader = response.body?.getReader();
  let text = "";
  const line = async (): Promise<unknown> => {
    while (!text.includes("\n")) {
      const read = await reader?.read();
      text += Buffer.from(read?.value ?? []).toString();
    }
    const end = text.indexOf("\n");
    const first = JSON.parse(text.slice(0, end));
    text = text.slice(end + 1);
    return first;
  };
  expect(await line()).toEqual({ result: { header: HEADER, created: true } });
  for (const version of ["1", "2"]) {
    await call("kv/put", { key });
    expect(await line()).toMatchObject({ result: { events: [{ kv: { key, version } }] } });
  }
  await call("kv/deleterange", { key });
  expect(await line()).toMatchObject({ result: { events: [{ type: "DELETE", kv: { key } }] } });
  await reader?.cancel();
  if (IS_ETCD) return;
  await waitFor("the server notices", async () => {
    const metrics = await (await fetch(`http://${cluster.addressOf(0)}/metrics`)).text();
    return /^grpc_server_handled_total\{.*"Watch",grpc_code="Canceled"\} 1$/m.test(metrics);
  });
});

test("I5: a stream takes several requests, and the ids of watches are exact", async () => {
  const [first, second] = ["9223372036854775807", "9223372036854775806"];
  const creations = [first, second].map((id) => `{"create_request":{"key":"YQ==","watch_id":${id}}}`);
  const { body } = await post("watch", `${creations.join("")}\n{"cancel_request":{"watch_id":${first}}}`);
  let text = "";
  for await (const piece of body ?? []) {
    text += Buffer.from(piece).toString();
    if (text.split("\n").length > 3) break;
  }
  expect(
    text
      .trim()
      .split("\n")
      .map((line) => JSON.parse(line).result),
  ).toEqual([
    { header: HEADER, watch_id: first, created: true },
    { header: HEADER, watch_id: second, created: true },
    { header: HEADER, watch_id: first, canceled: true },
  ]);
});

onlyRaftKv.test("a client that gives up over HTTP/2 does not get the lock", async () => {
  const name = base64("json/lock");
  const waiting = async (): Promise<unknown> => {
    const range = { key: base64("json/lock/"), range_end: base64("json/lock0"), count_only: true };
    const [, response] = await call("kv/range", range);
    return (response as { readonly count?: string }).count;
  };
  expect((await call("lock/lock", { name }))[0]).toBe(200);
  const session = connect(`http://${cluster.addressOf(0)}`);
  const request = session.request({ ":method": "POST", ":path": "/v3/lock/lock" });
  request.end(JSON.stringify({ name }));
  await waitFor("the client waits", async () => (await waiting()) === "2");
  request.close(8);
  await waitFor("it has given up", async () => (await waiting()) === "1");
  session.close();
});

/** Sends a request over HTTP/1. `answer` resolves to all that the server has sent when it closes the connection. */
function sendRaw(
  path: string,
  request: object,
): { readonly socket: Socket; readonly answer: Promise<string> } {
  const [host = "", port] = cluster.addressOf(0).split(":");
  const socket = connectTcp({ host, port: Number(port), allowHalfOpen: true });
  const body = JSON.stringify(request);
  socket.write(`POST /v3/${path} HTTP/1.1\r\nhost: ${host}\r\ncontent-length: ${body.length}\r\n\r\n${body}`);
  let received = "";
  socket.on("data", (bytes) => (received += bytes.toString()));
  return { socket, answer: new Promise((resolve) => socket.once("close", () => resolve(received))) };
}

test.each(["lock/lock", "election/campaign"])("%s ends when an HTTP/1 client hangs up", async (path) => {
  const name = base64(`json/${path}`);
  const range = { key: base64(`json/${path}/`), range_end: base64(`json/${path}0`), count_only: true };
  const queueHas = (count: string): Promise<unknown> =>
    waitFor(`${count} in the queue`, async () => {
      return ((await call("kv/range", range))[1] as { readonly count?: string }).count === count;
    });
  expect((await call(path, { name }))[0]).toBe(200);
  const { socket, answer } = sendRaw(path, { name });
  await queueHas("2");
  socket.end();
  expect(await answer).toStartWith("HTTP/1.1 499");
  await queueHas("1");
});

test("Grpc-Timeout ends a call that waits, and a stream", async () => {
  const [name, headers] = [base64("json/deadline"), { "grpc-timeout": "100m" }];
  expect((await call("lock/lock", { name }))[0]).toBe(200);
  expect(await call("lock/lock", { name }, headers)).toMatchObject([504, { code: 4 }]);
  const lines = await (await post("watch", { create_request: { key: name } }, headers)).text();
  expect(JSON.parse(lines.trim().split("\n").at(-1) ?? "")).toMatchObject({ error: { code: 4 } });
});

test.each(["60S", "+1M", "123456789S", "9999999999999n", "0S", ""])(
  "Grpc-Timeout may be %p",
  async (timeout) => {
    expect((await call("kv/range", { key: "YQ==" }, { "grpc-timeout": timeout }))[0]).toBe(200);
  },
);

test.each([
  ["5", 400, { code: 3, message: "invalid grpc-timeout: 5" }],
  ["5s", 400, { code: 3, message: "invalid grpc-timeout: 5s" }],
  ["1.5S", 400, { code: 3, message: "invalid grpc-timeout: 1.5S" }],
  ["-1S", 504, { code: 4 }],
])("a put with Grpc-Timeout %p fails, and writes nothing", async (timeout, status, error) => {
  const key = base64("json/late");
  expect(await call("kv/put", { key }, { "grpc-timeout": timeout })).toMatchObject([status, error]);
  expect(await call("kv/range", { key })).toEqual([200, { header: HEADER }]);
});

onlyRaftKv.test("a put is answered although its client has closed the sending side", async () => {
  const { socket, answer } = sendRaw("kv/put", { key: base64("json/half") });
  socket.end();
  expect(await answer).toStartWith("HTTP/1.1 200");
});

test("a lease is renewed once by each request", async () => {
  expect(await call("lease/grant", { TTL: "60", ID: "5000000000000000001" })).toMatchObject([
    200,
    { ID: "5000000000000000001", TTL: "60" },
  ]);
  const response = await post("lease/keepalive", { ID: "5000000000000000001" });
  expect(JSON.parse(await response.text())).toMatchObject({
    result: { ID: "5000000000000000001", TTL: "60" },
  });
});

onlyRaftKv.test("a website that somebody visits cannot call this machine", async () => {
  const host = cluster.addressOf(0);
  for (const [headers, status] of [
    [{ origin: "http://example.com" }, 403],
    [{ origin: "null" }, 403],
    [{ host: "example.com" }, 403],
    [{ origin: "http://example.com", host: "example.com" }, 403],
    [{ origin: `http://${host}` }, 200],
    [{}, 200],
  ] as const) {
    expect([headers, (await post("kv/range", { key: "YQ==" }, headers)).status]).toEqual([headers, status]);
  }
});

test("a response counts as held by its client until it is encoded", async () => {
  const response = encodeMessage([[2, encodeMessage([[5, "x".repeat(10_000)]])]]);
  const range = createUnaryMethod((_, each) => {
    each.send(frameMessage(response));
    each.end();
  });
  const server = new GrpcServer(serverOptions({ "/etcdserverpb.KV/Range": range }));
  const handle = jsonGateway((connection) => server.serve(connection));
  const { server: connection } = createMemorySocketPair({});
  const request = {
    method: "POST",
    target: "/v3/kv/range",
    header: () => null,
    headerNames: () => [],
    body: Buffer.alloc(0),
  };
  const held: number[] = [];
  await handle({
    ...request,
    connection,
    responseEvents: connection,
    chargeMemory: (bytes) => held.push(bytes),
    abortUnread: () => {},
  });
  expect([held[0], held.reduce((sum, bytes) => sum + bytes)]).toEqual([frameMessage(response).length, 0]);
});
