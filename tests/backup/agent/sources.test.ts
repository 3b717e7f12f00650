import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { RemoteSourceMembers, type AgentLoginOptions } from "../../../src/backup/agent/sources.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { SingleAttemptTransport } from "../../../src/client/core/direct.ts";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { errorOfStatus } from "../../../src/net/rpc-client.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { etcdError } from "../../../src/net/wire/etcd-errors.ts";

afterEach(() => mock.restore());

/** Members are ports, and no call leaves the process. The agent is given port 1. */
function setUp() {
  const clusters: Record<string, readonly number[]> = { ours: [1, 2] };
  const called: number[] = [];
  spyOn(SingleAttemptTransport.prototype, "send").mockImplementation(async function (
    this: SingleAttemptTransport,
  ) {
    const port = Number(this.address.split(":")[1]);
    called.push(port);
    const [clusterId, ports] = Object.entries(clusters).find(([, each]) => each.includes(port)) ?? [];
    if (ports === undefined) throw new RaftKvError("unavailable", "down");
    const clientUrls = ports.filter((each) => each !== port).map((each) => `http://127.0.0.1:${each}`);
    return { memberId: port, clusterId, clientUrls, isCurrent: true } as never;
  });
  const sources = new RemoteSourceMembers(["127.0.0.1:1"], ANONYMOUS_PLAINTEXT_DIALER, null);
  const read = async (clusterId = "ours"): Promise<number[]> => {
    called.length = 0;
    await Promise.allSettled(sources.all.map((source) => source.call("ReadLog", { clusterId }, 1)));
    return called.toSorted((a, b) => a - b);
  };
  const after = async (change: typeof clusters): Promise<number[]> => {
    Object.assign(clusters, change);
    await sources.discoverMembers();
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
  await sources.discoverMembers();
  expect(await read("next")).toEqual([1, 9]);
});

/** `answer` stands in for all servers. */
function scripted(
  answer: (method: string, address: string) => object,
  user: AgentLoginOptions | null = null,
) {
  const open = new Set<SingleAttemptTransport>();
  const call = spyOn(SingleAttemptTransport.prototype, "send").mockImplementation(async function (
    this: SingleAttemptTransport,
    { path }: { path: string },
  ) {
    open.add(this);
    return { clusterId: "ours", clientUrls: [], ...answer(path.replace(/.*\//, ""), this.address) } as never;
  });
  spyOn(SingleAttemptTransport.prototype, "close").mockImplementation(function (
    this: SingleAttemptTransport,
  ) {
    open.delete(this);
  });
  const sources = new RemoteSourceMembers(["127.0.0.1:1"], ANONYMOUS_PLAINTEXT_DIALER, user);
  return { sources, call, open, first: () => requireDefined(sources.all[0], "there is a source") };
}

test("a frontend gives a source for each member, and passes a report to all of them", async () => {
  const { sources, call, first } = scripted(() => ({
    members: [{ id: 4 }, { id: 5 }],
    clientUrls: ["http://127.0.0.1:2"],
  }));
  await sources.discoverMembers();
  call.mockClear();
  for (const source of sources.all) await source.call("ReadLog", {}, 1);
  await first().call("ReportArchived", {}, 1);
  expect(call.mock.calls.map((each) => each[1] as object)).toEqual([{ to: 4 }, { to: 5 }, {}]);
  expect(sources.all).toMatchObject([{ isAtConfiguredAddress: true }, { isAtConfiguredAddress: true }]);
});

test("a member is added at once, and is dropped with its connection only on the word of one that has a leader", async () => {
  const reply = { memberId: 0, isCurrent: false, clientUrls: ["http://127.0.0.1:2", "https://127.0.0.1:3"] };
  const { sources, first, open } = scripted((_, address) =>
    address.endsWith(":1") ? reply : { clusterId: "other" },
  );
  await sources.discoverMembers();
  reply.clientUrls = ["http://127.0.0.1:4"];
  await first().call("ReadLog", {}, 1);
  expect(sources.all.map(({ isAtConfiguredAddress }) => isAtConfiguredAddress)).toEqual([true, false, false]);
  await sources.discoverMembers();
  expect([sources.all.length, open.size]).toEqual([3, 3]);
  reply.isCurrent = true;
  await sources.discoverMembers();
  expect([sources.all.length, open.size]).toEqual([2, 2]);
  sources.close();
  expect(open).toBeEmpty();
});

test("a member without the service is unavailable, because it may be starting", async () => {
  const { first, open } = scripted(() => {
    throw new RaftKvError("internal", "unknown", { cause: new GrpcError(STATUS.unimplemented, "") });
  });
  await expect(first().call("ReadLog", {}, 1)).rejects.toMatchObject({ code: "unavailable" });
  expect(open.size).toBe(1);
});

const ROOT: AgentLoginOptions = {
  accounts: async () => [{ name: "root", password: "p" }],
  loginTimeoutMs: 1,
};
const NEEDS_ROOT = errorOfStatus("a", new GrpcError(STATUS.permissionDenied, "needs the user root"), false);

test("refused calls share one login, and are repeated with its token", async () => {
  let isLoggedIn = false;
  const { first, call } = scripted((method) => {
    isLoggedIn ||= method === "Authenticate";
    if (!isLoggedIn) throw NEEDS_ROOT;
    return { token: "t" };
  }, ROOT);
  await Promise.all([first().call("ReadLog", {}, 1), first().call("ReadHash", {}, 1)]);
  expect(call.mock.calls.map((each) => String(each[2].metadata))).toEqual(["", "", "", "token,t", "token,t"]);
});

test("a member that is cut off takes no token from the others", async () => {
  let isLoggedIn = false;
  const { sources, first, call } = scripted((method, address) => {
    const text = method === "Authenticate" ? "no leader" : "invalid auth token";
    if (address.endsWith(":2")) throw errorOfStatus(address, etcdError(text), false);
    isLoggedIn ||= method === "Authenticate";
    if (method === "ReadLog" && !isLoggedIn) throw NEEDS_ROOT;
    return { token: "t", memberId: 0, clientUrls: ["http://127.0.0.1:2"] };
  }, ROOT);
  await sources.discoverMembers();
  await expect(sources.all[1]?.call("ReadLog", {}, 1)).rejects.toThrow("cannot log in");
  await first().call("ReadLog", {}, 1);
  expect(call.mock.lastCall?.[2].metadata).toEqual([["token", "t"]]);
});

test("a wrong password is a lack of rights, and is not tried for each call", async () => {
  spyOn(performance, "now").mockReturnValue(5000);
  const wrong = errorOfStatus("a", etcdError("authentication failed, invalid user ID or password"), false);
  const { first, call } = scripted((method) => {
    throw method === "Authenticate" ? wrong : NEEDS_ROOT;
  }, ROOT);
  for (const method of ["ReadLog", "ReadHash"] as const)
    await expect(first().call(method, {}, 1)).rejects.toMatchObject({
      code: "permissionDenied",
      message: "cannot log in: a: authentication failed, invalid user ID or password",
    });
  expect(call).toHaveBeenCalledTimes(3);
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
  const closed = spyOn(SingleAttemptTransport.prototype, "close");
  await sources.discoverMembers();
  await sources.discoverMembers();
  expect(closed).toHaveBeenCalledTimes(2);
  named = "next";
  await sources.discoverMembers();
  expect(closed).toHaveBeenCalledTimes(4);
});
