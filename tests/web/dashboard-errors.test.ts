import { afterEach, beforeEach, expect, mock, spyOn, test } from "bun:test";
import { GrpcError, STATUS } from "../../src/net/grpc/status.ts";
import { etcdError, STANDBY_ERROR_TEXT } from "../../src/net/wire/etcd-errors.ts";
import { call, tokenEvents } from "../../src/web/dashboard/api.ts";
import { fetchKey, putOrDeleteKeyIfUnchanged, watchKeys } from "../../src/web/dashboard/keys/store.ts";

beforeEach(
  () =>
    void Object.assign(globalThis, {
      sessionStorage: { getItem: () => null },
      location: new URL("http://localhost/"),
    }),
);
afterEach(() => {
  for (const name of ["sessionStorage", "location"]) Reflect.deleteProperty(globalThis, name);
  mock.restore();
});

function failOnce({ status, message }: GrpcError) {
  return spyOn(globalThis, "fetch")
    .mockResolvedValue(Response.json({ header: { revision: "7" } }))
    .mockResolvedValueOnce(Response.json({ code: status, message }, { status: 400 }));
}

test("a read that a standby refuses is repeated as a serializable one", async () => {
  const fetched = failOnce(etcdError(STANDBY_ERROR_TEXT));
  expect(await fetchKey("k")).toEqual({ current: null, revisionWhenRead: 7 });
  expect(fetched.mock.calls[1]?.[1]?.body).toContain('"serializable":true');
});

test("an error that only quotes a standby's refusal is shown", async () => {
  failOnce(new GrpcError(STATUS.resourceExhausted, `the limit for the prefix "${STANDBY_ERROR_TEXT}"`));
  await expect(fetchKey("k")).rejects.toThrow("the limit");
});

test.each([
  ["request timed out", /unknown whether/],
  ["permission denied", /^Permission denied: [^.]*\.$/],
] as const)("a write that fails with %p says whether it is in doubt", async (text, shown) => {
  failOnce(etcdError(text));
  await expect(putOrDeleteKeyIfUnchanged("k", "v", null)).rejects.toThrow(shown);
});

function watchAnswering(body: BodyInit): Promise<unknown> {
  spyOn(globalThis, "fetch").mockResolvedValue(new Response(body));
  return watchKeys({ start: "", end: null }, 1, new AbortController().signal).next();
}

function cancelledWatch(reason: string): Promise<unknown> {
  return watchAnswering(`${JSON.stringify({ result: { canceled: true, cancel_reason: reason } })}\n`);
}

function brokenBody(): ReadableStream {
  return new ReadableStream({ pull: (stream) => stream.error(new TypeError("network error")) });
}

test.each([
  ["etcdserver: permission denied", /^Permission denied: your roles/],
  ["etcdserver: user name is empty", /^Log in/],
  ["etcdserver: mvcc: database space exceeded", /^The cluster is out of space/],
  ["etcdserver: mvcc: required revision has been compacted", /^That part of the history/],
  ["etcdserver: no leader", /^The cluster has no leader/],
  ["context deadline exceeded", /^The cluster did not answer in time/],
  ["10.0.0.1:9001: no answer in time", /^The cluster did not answer in time/],
  ["grpc: received message larger than max (5000000 vs. 2097152)", /^The request is larger/],
  ["10.0.0.1:9001: connect ECONNREFUSED 10.0.0.1:9001", /^The connection to 10.0.0.1:9001 has failed/],
  ["etcdserver: mvcc: a text of a later release", /^a text of a later release$/],
  ['the limit for the prefix "no leader" is reached', /^the limit for the prefix "no leader" is reached$/],
])("%p is in plain words, whether a call, a reply or a watch reports it", async (message, shown) => {
  for (const failure of [{ code: STATUS.unknown, message }, { error: message }]) {
    spyOn(globalThis, "fetch").mockResolvedValue(Response.json(failure, { status: 500 }));
    await expect(call("kv/range")).rejects.toThrow(shown);
  }
  await expect(cancelledWatch(`rpc error: code = Unknown desc = ${message}`)).rejects.toThrow(shown);
  await expect(watchAnswering(`${JSON.stringify({ error: { code: 2, message } })}\n`)).rejects.toThrow(shown);
});

test("a watch that is refused for its token ends the login", async () => {
  const onRefused = mock();
  tokenEvents.addEventListener("refused", onRefused, { once: true });
  const reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
  await expect(cancelledWatch(reason)).rejects.toThrow("Your login has expired");
  expect(onRefused).toHaveBeenCalledTimes(1);
});

test.each([
  ["breaks off", brokenBody, /^The connection to RaftKV at localhost was lost\.$/],
  ["is a proxy's page", () => "<html>\n", /^The answer from localhost is not one of RaftKV/],
])("an answer that %s does not show the browser's error", async (_, body, shown) => {
  spyOn(globalThis, "fetch").mockResolvedValue(new Response(body()));
  await expect(call("kv/range")).rejects.toThrow(shown);
  await expect(watchAnswering(body())).rejects.toThrow(shown);
});

test.each(["<html>", "null", '{"error":{"id":1}}'])(
  "a proxy's error page %p shows its status",
  async (body) => {
    spyOn(globalThis, "fetch").mockResolvedValue(new Response(body, { status: 502 }));
    await expect(call("kv/range")).rejects.toThrow(
      "RaftKV, or a proxy before it, answers with HTTP status 502.",
    );
  },
);
