/** Members follow the conventions of Kubernetes for clients. */
import { expect, test } from "bun:test";
import { statefulSetPlatform } from "../../../src/cli/kubernetes/stateful-set.ts";
import type { Platform, PlatformReadOptions } from "../../../src/server/lifecycle/model/platform.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { type MockApi, mockApi } from "./mock-api.ts";

const IDLE: PlatformReadOptions = { maxCacheAgeMs: Infinity };
const POLLS = 20;

function scale(api: MockApi, replicas: number): void {
  api.objects.set("statefulsets/kv", { metadata: { name: "kv" }, spec: { replicas } });
}

async function untilQuiet(api: MockApi, platform: Platform): Promise<void> {
  await waitFor("a poll makes no call", async () => {
    const before = api.calls.length;
    await platform.read(IDLE);
    return api.calls.length === before;
  });
}

function throttleOnce(api: MockApi, status: number, seconds: number): void {
  api.deliver = () => {
    api.deliver = (response) => response;
    return new Response("", { status, headers: { "retry-after": String(seconds) } });
  };
}

function refuse(api: MockApi, status: number, isRefused: (request: Request) => boolean): void {
  api.deliver = (response, request) =>
    isRefused(request) ? new Response("", { status, headers: { "retry-after": "30" } }) : response;
}

longTest("idle polls make no calls, and see changes of both objects", async () => {
  await using api = await mockApi();
  const platform = statefulSetPlatform("kv", api.access);
  await untilQuiet(api, platform);
  scale(api, 5);
  await waitFor("the size is seen", async () => (await platform.read(IDLE)).desiredMemberCount === 5);
  await platform.compareAndSwapClusterRecord(null, { clusterId: "a", replaced: [] });
  expect((await platform.read(IDLE)).clusterRecord?.clusterId).toBe("a");
  await untilQuiet(api, platform);
  api.objects.delete("configmaps/kv-cluster");
  await waitFor("the deletion is seen", async () => (await platform.read(IDLE)).clusterRecord === null);
});

longTest.each([[undefined], [{ maxCacheAgeMs: 0 }], [{ maxCacheAgeMs: 1 }]])(
  "M9 a read with %j does not rely on a silent watch",
  async (poll) => {
    await using api = await mockApi();
    const platform = statefulSetPlatform("kv", api.access);
    await untilQuiet(api, platform);
    Object.assign(api.objects.get("statefulsets/kv") ?? {}, { spec: { replicas: 5 } });
    await Bun.sleep(5);
    expect((await platform.read(poll)).desiredMemberCount).toBe(5);
  },
);

longTest("a watch that ends misses no change, and opens again with the new token", async () => {
  await using api = await mockApi();
  const platform = statefulSetPlatform("kv", api.access);
  await untilQuiet(api, platform);
  api.token = "second";
  await Bun.write(`${api.access.serviceAccountDirectory}/token`, "second");
  api.objects.endWatches();
  scale(api, 5);
  await waitFor("the size is seen", async () => (await platform.read(IDLE)).desiredMemberCount === 5);
  await untilQuiet(api, platform);
});

longTest("under a Role without watches, each poll reads, and the watches back off", async () => {
  await using api = await mockApi();
  api.allowsWatches = false;
  const platform = statefulSetPlatform("kv", api.access);
  for (let size = 0; size < POLLS; size++) {
    scale(api, size);
    expect((await platform.read(IDLE)).desiredMemberCount).toBe(size);
  }
  expect(api.watchCalls).toBeLessThan(POLLS);
});

longTest("failing polls back off, and end when the server is back", async () => {
  await using api = await mockApi();
  api.deliver = () => new Response("", { status: 500 });
  const platform = statefulSetPlatform("kv", api.access);
  for (let poll = 0; poll < POLLS; poll++) await expect(platform.read(IDLE)).rejects.toThrow("500");
  expect(api.calls.length).toBeLessThan(POLLS / 2);
  api.deliver = (response) => response;
  await untilQuiet(api, platform);
});

longTest("a throttled call is repeated after Retry-After", async () => {
  await using api = await mockApi();
  throttleOnce(api, 429, 1);
  const startMs = performance.now();
  await statefulSetPlatform("kv", api.access).read();
  expect(performance.now() - startMs).toBeGreaterThan(990);
});

longTest.each([429, 503])("no call is sent during a long Retry-After of status %d", async (status) => {
  await using api = await mockApi();
  throttleOnce(api, status, 60);
  const platform = statefulSetPlatform("kv", { ...api.access, timeoutMs: 2000 });
  await expect(platform.read()).rejects.toThrow();
  await expect(platform.read()).rejects.toThrow("Retry-After");
  expect(api.calls).toHaveLength(1);
});

longTest("M9 a scale-down is seen in time after a read with a Retry-After of an hour", async () => {
  await using api = await mockApi();
  throttleOnce(api, 429, 3600);
  const platform = statefulSetPlatform("kv", { ...api.access, timeoutMs: 3000 });
  const startMs = performance.now();
  await waitFor("the size is seen", () => platform.read(IDLE));
  expect(performance.now() - startMs).toBeWithin(4990, 15_000);
});

longTest.each([429, 503])("M9 a watch that is refused with status %d delays only watches", async (status) => {
  await using api = await mockApi();
  refuse(api, status, ({ url }) => url.includes("watch=true"));
  const platform = statefulSetPlatform("kv", { ...api.access, timeoutMs: 3000 });
  // The backoff alone would open each watch again within 2 s.
  for (let size = 0; size < POLLS; size++) {
    scale(api, size);
    expect((await platform.read(IDLE)).desiredMemberCount).toBe(size);
    await Bun.sleep(150);
  }
  expect(api.watchCalls).toBe(2);
});

longTest("M9 neither a refused write nor a refused read of a pod delays the size", async () => {
  await using api = await mockApi();
  refuse(api, 429, ({ method, url }) => method !== "GET" || url.includes("/pods/"));
  const stuck = { metadata: { name: "kv" }, spec: { replicas: 3 }, status: { replicas: 3 } };
  api.objects.set("statefulsets/kv", stuck);
  const platform = statefulSetPlatform("kv", { ...api.access, timeoutMs: 2000 });
  expect((await platform.read()).desiredMemberCount).toBe(3);
  const write = platform.compareAndSwapClusterRecord(null, { clusterId: "a", replaced: [] });
  await expect(write).rejects.toThrow("Retry-After");
  expect((await platform.read()).desiredMemberCount).toBe(3);
});

test("a call names the program", async () => {
  await using api = await mockApi();
  await statefulSetPlatform("kv", api.access).read();
  expect(api.calls[0]?.get("user-agent")).toStartWith("raftkv/");
});
