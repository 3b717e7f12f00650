import { afterEach, beforeEach, expect, mock, spyOn, test } from "bun:test";
import { GrpcError, STATUS } from "../../src/net/grpc/status.ts";
import { etcdError, STANDBY_ERROR_TEXT } from "../../src/net/wire/etcd-errors.ts";
import { fetchKey, putOrDeleteKeyIfUnchanged } from "../../src/web/dashboard/keys/store.ts";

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
  ["permission denied", /^permission denied$/],
] as const)("a write that fails with %p says whether it is in doubt", async (text, shown) => {
  failOnce(etcdError(text));
  await expect(putOrDeleteKeyIfUnchanged("k", "v", null)).rejects.toThrow(shown);
});
