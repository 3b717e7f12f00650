import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { longTest } from "../../long-test.ts";

async function post(address: string, call: string, body: object): Promise<object> {
  const response = await fetch(`http://${address}/v3/raftkv/${call}`, {
    method: "POST",
    body: JSON.stringify(body),
  });
  return { status: response.status, ...((await response.json()) as object) };
}

longTest("curl puts, gets, lists and deletes plain strings, at a frontend and at a member", async () => {
  await using cluster = await Deployment.create();
  await cluster.startFrontend();
  const frontend = cluster.frontendAddress;
  expect(await post(frontend, "Put", { key: "k", value: "" })).toMatchObject({
    status: 400,
    code: "NO_CLUSTER",
  });
  await cluster.startRaft(1);
  const entry = { key: "app/ü", value: '\ufeff"😀"\n\0' };
  for (const address of [frontend, cluster.clientAddress(0)]) {
    expect(await post(address, "Put", entry)).toMatchObject({ status: 200, code: "OK" });
    expect(await post(address, "Put", { key: entry.key, val: "x" })).toMatchObject({
      status: 400,
      message: expect.stringContaining('"val"'),
    });
    for (const value of [undefined, null])
      expect(await post(address, "Put", { key: entry.key, value })).toMatchObject({ status: 400 });
    expect(await post(address, "List?prefix=other/", {})).toMatchObject({ status: 400 });
    expect(await post(address, "Get", { key: entry.key })).toMatchObject({ value: entry.value, found: true });
    expect(await post(address, "List", { prefix: "app/" })).toMatchObject({ entries: [entry], cursor: "" });
    expect(await post(address, "Delete", {})).toMatchObject({ status: 400, error: "the key is empty" });
    expect(await post(address, "Delete", { key: entry.key })).toMatchObject({ status: 200 });
    expect(await post(address, "Get", { key: entry.key })).toMatchObject({
      status: 200,
      value: "",
      found: false,
    });
    expect(await post(address, "List", {})).toMatchObject({ status: 200, entries: [] });
  }
  // The second value is a lone surrogate.
  for (const value of ["\xff", "\xed\xa0\x80"]) {
    await cluster.call(0, "kv/put", { key: btoa("binary"), value: btoa(value) });
    expect(await post(frontend, "Get", { key: "binary" })).toMatchObject({ status: 400 });
    expect(await post(frontend, "List", {})).toMatchObject({ status: 400, code: "FAILED_PRECONDITION" });
  }
});
