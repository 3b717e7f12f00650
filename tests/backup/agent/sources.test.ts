import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { RemoteSources } from "../../../src/backup/agent/sources.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { PLAIN_DIALER } from "../../../src/net/dialer.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";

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
