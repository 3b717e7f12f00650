import { $ } from "bun";
import { expect, test } from "bun:test";
import { inClusterConnectionSettings } from "../../../src/cli/kubernetes/api.ts";
import { statefulSetPlatform } from "../../../src/cli/kubernetes/stateful-set.ts";
import { createCa } from "../../../src/cli/shared/certificates.ts";
import { longTest } from "../../long-test.ts";
import { mockApi } from "./mock-api.ts";

const FIRST = { clusterId: "a", replaced: [] };

const unavailable = (text: string): object => ({
  code: "unavailable",
  message: expect.stringContaining(text),
});

test("each read has the present size and order", async () => {
  await using api = await mockApi();
  const platform = statefulSetPlatform("kv", api.access);
  expect(await platform.read()).toMatchObject({
    desiredMemberCount: 3,
    clusterRecord: null,
    recoveryOrderText: "",
  });
  const annotations = {
    "raftkv/recover": "a:empty",
    "raftkv/archive": "s3://b/p\n--s3-region=r",
  };
  api.objects.set("statefulsets/kv", { metadata: { name: "kv", annotations }, spec: { replicas: 0 } });
  expect(await platform.read()).toMatchObject({
    desiredMemberCount: 0,
    recoveryOrderText: "a:empty",
    archiveCliArguments: ["s3://b/p", "--s3-region=r"],
  });
  api.objects.clear();
  await expect(platform.read()).rejects.toMatchObject(unavailable("no StatefulSet kv"));
});

test("the pods are counted from the first ordinal of the StatefulSet", async () => {
  await using api = await mockApi();
  api.objects.set("statefulsets/kv", {
    metadata: { name: "kv" },
    spec: { replicas: 2, ordinals: { start: 1 } },
    status: { replicas: 2, updateRevision: "new" },
  });
  for (const name of ["kv-0", "kv-1", "kv-2"]) api.objects.set(`pods/${name}`, { metadata: { name } });
  expect(await statefulSetPlatform("kv", api.access).read()).toMatchObject({
    desiredMemberCount: 2,
    firstOrdinal: 1,
    outdatedPodNames: ["kv-1", "kv-2"],
  });
});

test("an outdated pod is not named for deletion if that may destroy its data", async () => {
  await using api = await mockApi();
  api.objects.set("statefulsets/kv", {
    metadata: { name: "kv" },
    spec: { replicas: 5 },
    status: { replicas: 5, updateRevision: "new" },
  });
  const temporary = { name: "temporary", emptyDir: {} };
  const withoutClaim = { volumes: [temporary, { name: "data", emptyDir: {} }] };
  const withClaim = { volumes: [temporary, { name: "data", persistentVolumeClaim: {} }] };
  const pods = [
    {
      spec: withoutClaim,
      status: { containerStatuses: [{ restartCount: 0, containerID: "containerd://1" }] },
    },
    { spec: withoutClaim, status: { containerStatuses: [{ restartCount: 4 }] } },
    { spec: withoutClaim, status: { containerStatuses: [{ restartCount: 0 }] } },
    { spec: withoutClaim, status: {} },
    { spec: withClaim, status: { containerStatuses: [{ restartCount: 4 }] } },
  ];
  for (const [ordinal, pod] of pods.entries())
    api.objects.set(`pods/kv-${ordinal}`, { metadata: { name: `kv-${ordinal}` }, ...pod });
  const { outdatedPodNames } = await statefulSetPlatform("kv", api.access).read();
  expect(outdatedPodNames).toEqual(["kv-2", "kv-3", "kv-4"]);
});

longTest("only a swap from the present record succeeds", async () => {
  await using api = await mockApi();
  const platform = statefulSetPlatform("kv", api.access);
  expect([
    await platform.compareAndSwapClusterRecord(null, FIRST),
    await platform.compareAndSwapClusterRecord(null, FIRST),
  ]).toEqual([true, false]);
  const { clusterRecord } = await platform.read();
  expect(clusterRecord).toEqual({ ...FIRST, version: "1" });
  const next = { clusterId: "c", replaced: ["a", "b"], refused: "c:empty", grownAt: 7 };
  expect([
    await platform.compareAndSwapClusterRecord(clusterRecord, next),
    await platform.compareAndSwapClusterRecord(clusterRecord, FIRST),
  ]).toEqual([true, false]);
  expect((await platform.read()).clusterRecord).toEqual({ ...next, version: "2" });
  api.objects.delete("configmaps/kv-cluster");
  expect(await platform.compareAndSwapClusterRecord({ ...next, version: "2" }, FIRST)).toBeFalse();
});

test.each<readonly [string, () => Response]>([
  ["the 404 of a load balancer", () => new Response("not found", { status: 404 })],
  ["a missing right", () => Response.json({ details: { name: "kv-cluster" } }, { status: 403 })],
  ["another object", () => Response.json({})],
  [
    "a ConfigMap without an id",
    () => Response.json({ metadata: { name: "kv-cluster", resourceVersion: "1" } }),
  ],
])("%s does not count as a missing record", async (_, other) => {
  await using api = await mockApi();
  api.deliver = (response) => (response.ok ? response : other());
  await expect(statefulSetPlatform("kv", api.access).read()).rejects.toMatchObject(unavailable("kv-cluster"));
});

test.each<readonly [string, () => Response | Promise<Response>]>([
  ["is missing", () => new Promise(() => {})],
  ["never ends", () => new Response(new ReadableStream({ start: (stream) => stream.enqueue("{") }))],
])("a swap rejects at its deadline if the answer %s", async (_, deliver) => {
  await using api = await mockApi();
  api.deliver = deliver;
  const platform = statefulSetPlatform("kv", { ...api.access, timeoutMs: 100 });
  await expect(platform.compareAndSwapClusterRecord(null, FIRST)).rejects.toMatchObject(
    unavailable("timed out"),
  );
});

test("a replaced token is used at once", async () => {
  await using api = await mockApi();
  const platform = statefulSetPlatform("kv", api.access);
  api.token = "second";
  await expect(platform.read()).rejects.toMatchObject(unavailable("Unauthorized"));
  await Bun.write(`${api.access.serviceAccountDirectory}/token`, "second\n");
  expect((await platform.read()).desiredMemberCount).toBe(3);
});

test("the API server needs a certificate for its address or name, from the account's CA", async () => {
  await using api = await mockApi("localhost");
  await expect(statefulSetPlatform("kv", api.access).read()).rejects.toMatchObject(unavailable("ALTNAME"));
  const byName = statefulSetPlatform("kv", { ...api.access, host: "localhost" });
  expect((await byName.read()).desiredMemberCount).toBe(3);
  await Bun.write(`${api.access.serviceAccountDirectory}/ca.crt`, (await createCa()).cert);
  await expect(byName.read()).rejects.toMatchObject(unavailable("certificate"));
});

longTest("the variables of a proxy are ignored", async () => {
  await using api = await mockApi();
  await using proxy = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    fetch: () => new Response("", { status: 502 }),
  });
  const script = `
    import { statefulSetPlatform } from "../../../src/cli/kubernetes/stateful-set.ts";
    console.log((await statefulSetPlatform("kv", ${JSON.stringify(api.access)}).read()).desiredMemberCount);`;
  const variables = { HTTPS_PROXY: proxy.url.href, https_proxy: proxy.url.href };
  expect(
    await $`${process.execPath} -e ${script}`
      .cwd(import.meta.dir)
      .env(variables)
      .text(),
  ).toBe("3\n");
});

test("the address of the API server has no default", () => {
  expect(() => inClusterConnectionSettings({})).toThrow("must run in a pod");
  expect(
    inClusterConnectionSettings({ KUBERNETES_SERVICE_HOST: "::1", KUBERNETES_SERVICE_PORT: "443" }),
  ).toMatchObject({
    host: "::1",
    port: 443,
  });
});
