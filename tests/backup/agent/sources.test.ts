import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { RemoteSources } from "../../../src/backup/agent/sources.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { PLAIN_DIALER } from "../../../src/net/dialer.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { defined } from "../../../src/base/assert.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";

afterEach(() => mock.restore());

/** Members are ports, and no call leaves the process. The agent is given port 1. */
function setUp() {
  const clusters: Record<string, readonly number[]> = { ours: [1, 2] };
  const called: number[] = [];
  spyOn(RpcClient.prototype, "call").mockImplementation(async function (this: RpcClient<"Backup">) {
    const port = Number(this.address.split(":")[1]);
    called.push(port);
    const [clusterId, ports] = Object.entries(clusters).find(([, each]) => each.includes(port)) ?? [];
    if (ports === undefined) throw new RaftKvError("unavailable", "down");
    const clientUrls = ports.filter((each) => each !== port).map((each) => `http://127.0.0.1:${each}`);
    return { memberId: port, clusterId, clientUrls, isCurrent: true } as never;
  });
  const sources = new RemoteSources(["127.0.0.1:1"], PLAIN_DIALER, null);
  const read = async (clusterId = "ours"): Promise<number[]> => {
    called.length = 0;
    await Promise.allSettled(sources.all.map((source) => source.call("ReadLog", { clusterId }, 1)));
    return called.toSorted((a, b) => a - b);
  };
  const after = async (change: typeof clusters): Promise<number[]> => {
    Object.assign(clusters, change);
    await sources.refresh();
    return read();
  };
  return { clusters, sources, read, after };
}

test("the sources follow a cluster whose members are all replaced, and outlast its outage", async () => {
  const { after } = setUp();
  expect(await after({})).toEqual([1, 2]);
  expect(await after({ ours: [2, 3] })).toEqual([1, 2, 3]);
  expect(await after({ ours: [3, 4] })).toEqual([1, 3, 4]);
  expect(await after({ ours: [] })).toEqual([1, 3, 4]);
});

test("a member that is added between two refreshes is learned while the log is read", async () => {
  const { clusters, read, after } = setUp();
  await after({});
  clusters["ours"] = [2, 3];
  await read();
  expect(await after({ ours: [3] })).toEqual([1, 3]);
});

test("another cluster at a former address does not lead the agent away", async () => {
  const { sources, read, after } = setUp();
  await after({});
  await after({ ours: [2, 3] });
  expect(await after({ ours: [3], foreign: [2, 8] })).toEqual([1, 3]);
  expect(await after({ next: [1, 9] })).toEqual([1, 3, 9]);
  await read("next");
  await sources.refresh();
  expect(await read("next")).toEqual([1, 9]);
});

/** `answer` stands in for all servers. */
function scripted(
  answer: (method: string, address: string) => object,
  logIn: (() => Promise<void>) | null = null,
) {
  const open = new Set<RpcClient<"Backup">>();
  const call = spyOn(RpcClient.prototype, "call").mockImplementation(async function (
    this: RpcClient<"Backup">,
    method: string,
  ) {
    open.add(this);
    return { clusterId: "ours", clientUrls: [], ...answer(method, this.address) } as never;
  });
  spyOn(RpcClient.prototype, "close").mockImplementation(function (this: RpcClient<"Backup">) {
    open.delete(this);
  });
  const sources = new RemoteSources(["127.0.0.1:1"], PLAIN_DIALER, logIn);
  return { sources, call, open, first: () => defined(sources.all[0], "there is a source") };
}

test("a frontend gives a source for each member, and passes a report to all of them", async () => {
  const { sources, call, first } = scripted(() => ({
    members: [{ id: 4 }, { id: 5 }],
    clientUrls: ["http://127.0.0.1:2"],
  }));
  await sources.refresh();
  call.mockClear();
  for (const source of sources.all) await source.call("ReadLog", {}, 1);
  await first().call("ReportArchived", {}, 1);
  expect(call.mock.calls.map((each) => each[1] as object)).toEqual([{ to: 4 }, { to: 5 }, {}]);
  expect(sources.all).toMatchObject([{ isGiven: true }, { isGiven: true }]);
});

test("a member is added at once, and is dropped with its connection only on the word of one that has a leader", async () => {
  const reply = { memberId: 0, isCurrent: false, clientUrls: ["http://127.0.0.1:2", "https://127.0.0.1:3"] };
  const { sources, first, open } = scripted((_, address) =>
    address.endsWith(":1") ? reply : { clusterId: "other" },
  );
  await sources.refresh();
  reply.clientUrls = ["http://127.0.0.1:4"];
  await first().call("ReadLog", {}, 1);
  expect(sources.all.map(({ isGiven }) => isGiven)).toEqual([true, false, false]);
  await sources.refresh();
  expect([sources.all.length, open.size]).toEqual([3, 3]);
  reply.isCurrent = true;
  await sources.refresh();
  expect([sources.all.length, open.size]).toEqual([2, 2]);
  sources.close();
  expect(open).toBeEmpty();
});

test.each([
  [2, "failedPrecondition"],
  [3, "unavailable"],
  [null, "unavailable"],
])("a member of version %p without the service gives %s", async (supportedVersion, code) => {
  const { first, open } = scripted((method) => {
    if (method === "Status" && supportedVersion !== null) return { supportedVersion };
    throw new RaftKvError("internal", "unknown", { cause: new GrpcError(STATUS.unimplemented, "") });
  });
  await expect(first().call("ReadLog", {}, 1)).rejects.toMatchObject({ code });
  expect(open.size).toBe(1);
});

test("refused calls share one login, and are repeated on a new connection", async () => {
  let code: "unavailable" | "permissionDenied" | null = "unavailable";
  const logIn = mock(() => new Promise(setImmediate).then(() => void (code = null)));
  spyOn(performance, "now").mockReturnValue(5000);
  const { first, open } = scripted(() => {
    if (code !== null) throw new RaftKvError(code, code, { cause: new GrpcError(STATUS.unavailable, "") });
    return {};
  }, logIn);
  await expect(first().call("ReadLog", {}, 1)).rejects.toThrow("unavailable");
  const refused = new Set(open);
  code = "permissionDenied";
  await Promise.all([first().call("ReadLog", {}, 1), first().call("ReadHash", {}, 1)]);
  expect([logIn.mock.calls.length, open.size, open.isDisjointFrom(refused)]).toEqual([1, 1, true]);
});

test("without a login, a refused call fails at once", async () => {
  const { first, call } = scripted(() => {
    throw new RaftKvError("permissionDenied", "denied");
  });
  await expect(first().call("ReadLog", {}, 1)).rejects.toThrow("denied");
  expect(call).toHaveBeenCalledTimes(1);
});

test("N2: a connection is replaced when its name has come to lead to another cluster", async () => {
  let named = "ours";
  const { sources } = scripted((method) => (method === "Status" ? { memberId: 0, clusterId: named } : {}));
  const closed = spyOn(RpcClient.prototype, "close");
  await sources.refresh();
  await sources.refresh();
  expect(closed).toHaveBeenCalledTimes(2);
  named = "next";
  await sources.refresh();
  expect(closed).toHaveBeenCalledTimes(4);
});
