import { expect } from "bun:test";
import { METHODS } from "../../../src/net/methods.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

async function post(address: string, call: string, body: object): Promise<Record<string, unknown>> {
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

longTest(
  "a JSON call of raft.proto refuses what it would ignore, and a failure has a failing status",
  async () => {
    await using cluster = await Deployment.create();
    await cluster.startFrontend();
    const frontend = cluster.frontendAddress;
    await waitFor(
      "the search for a cluster ends",
      async () => (await post(frontend, "Status", {}))["status"] !== 503,
    );
    for (const [call, body] of [
      ["Status", {}],
      ["StartServer", { arg: 0 }],
      ["StopServer", { id: 0 }],
      ["TransferLeadership", {}],
      ["Put", { key: "k", value: "", ttl: 60 }],
      ["Delete", { key: "k", ifRevision: 1 }],
    ] as const)
      expect([call, await post(frontend, call, body)]).toMatchObject([
        call,
        { status: 400, code: "NO_CLUSTER" },
      ]);

    await cluster.startRaft(1);
    const calls = [...METHODS.values()]
      .flatMap(({ jsonGatewayPaths = [] }) => jsonGatewayPaths)
      .flatMap((path) => /^raftkv\/(\w+)$/.exec(path)?.[1] ?? []);
    expect(calls).toContain("SetLimit");
    const mistakes: (readonly [call: string, body: object, named: string])[] = [
      ...calls.map((call) => [call, { misspelt: 1 }, '"misspelt"'] as const),
      ...calls.map((call) => [`${call}?id=2`, {}, "query"] as const),
      ["StopServer", { arg: 2 }, "Its fields are: id, kill"],
      ["StopServer", { kill: true }, '"id" is missing'],
      ["StopServer", { id: null }, "id must not be null"],
      ["StartServer", {}, '"arg" is missing'],
      ["SetLimit", { key: btoa("tmp/"), keys: 1 }, '"key"'],
      ["Get", { key: "k", ifRevision: 1 }, '"ifRevision"'],
      ["Delete", { key: "k", ttl: 1 }, '"ttl"'],
      ["Delete", { key: "k", ifRevision: null }, "null"],
      ["Put", { key: "k", value: "", ifRevision: null }, "null"],
      ["Put", { key: "k", value: "", ifRevision: -1 }, "ifRevision"],
      ["Put", { key: "k", value: "", ttl: 0 }, "ttl"],
      ["Put", { key: "k", value: "", ttl: "30s" }, "ttl"],
      ["Put", { key: "k", value: "", ttl: 5, clientId: 1 }, "clientId"],
      ["Put", { key: "", value: "", ttl: 5 }, "empty"],
    ];
    for (const [call, body, named] of mistakes)
      expect([call, await post(frontend, call, body)]).toMatchObject([
        call,
        { status: 400, message: expect.stringContaining(named) },
      ]);
    for (const [address, call, body] of [
      [frontend, "StartRaft", { arg: -1 }],
      [frontend, "NewCluster", { arg: -1 }],
      [frontend, "StopServer", { id: -1 }],
      [frontend, "TransferLeadership", { to: 7 }],
      [cluster.clientAddress(0), "StopServer", { id: 0 }],
    ] as const)
      expect([call, await post(address, call, body)]).toMatchObject([call, { status: 400 }]);
    expect(await post(frontend, "ListLimits", {})).toMatchObject({ status: 200, limits: [] });
    expect(await post(frontend, "List", {})).toMatchObject({ status: 200, entries: [] });
  },
);

longTest("Put takes a TTL and a condition, and Delete the condition", async () => {
  await using cluster = await Deployment.create();
  await cluster.startFrontend();
  await cluster.startRaft(1);
  const countLeases = async (): Promise<number> =>
    (await cluster.call(0, "lease/leases")).leases?.length ?? 0;
  for (const address of [cluster.frontendAddress, cluster.clientAddress(0)]) {
    const key = `ü/${address}`;
    const call = (name: string, more: object = {}) => post(address, name, { key, ...more });
    const leases = await countLeases();
    expect(await call("Get")).toMatchObject({ found: false, revision: 0 });
    expect(await call("Put", { value: "", ifRevision: 1 })).toMatchObject({ status: 409, revision: 0 });
    const racers = await Promise.all(
      ["a", "b", "c"].map((value) => call("Put", { value, ifRevision: 0, ttl: 3600 })),
    );
    expect(racers.map(({ status }) => status).toSorted()).toEqual([200, 409, 409]);
    expect(await countLeases()).toBe(leases + 1);
    await post(address, "Put", { key: "other", value: "" });
    const { revision } = await call("Get");
    expect(racers.map((reply) => reply["revision"])).toEqual([revision, revision, revision]);

    const second = await call("Put", { value: "😀", ifRevision: revision });
    expect(await call("Delete", { ifRevision: revision })).toMatchObject({
      status: 409,
      code: "FAILED_PRECONDITION",
      error: `nothing was written: the key has revision ${second["revision"]}, not ${revision}`,
    });
    for (const megabytes of [1.7, 3.5])
      expect(await call("Put", { value: "v".repeat(megabytes * 1e6), ttl: 3600 })).toMatchObject({
        status: 400,
        code: "INVALID_ARGUMENT",
      });
    expect(await countLeases()).toBe(leases + 1);
    expect(await call("Get")).toMatchObject({ value: "😀", revision: second["revision"] });
    expect(await call("Delete", { ifRevision: second["revision"] })).toMatchObject({ status: 200 });
    expect(await call("Get")).toMatchObject({ found: false });

    expect(await call("Put", { value: "", ttl: 1 })).toMatchObject({ status: 200, code: "OK" });
    await waitFor("the key expires", async () => (await call("Get"))["found"] === false);
  }
});
