import { expect } from "bun:test";
import { X509Certificate } from "node:crypto";
import { isPeerCertificate } from "../../../src/auth/member-certificates.ts";
import {
  KubernetesApi,
  type KubernetesConnectionSettings,
  type ApiObject,
} from "../../../src/cli/kubernetes/api.ts";
import { createSecrets } from "../../../src/cli/kubernetes/secrets.ts";
import { longTest } from "../../long-test.ts";
import { mockApi } from "./mock-api.ts";

const run = (access: KubernetesConnectionSettings): Promise<void> =>
  createSecrets(new KubernetesApi(access), {
    secretNamePrefix: "kv",
    certificateHosts: ["*.kv-headless.storage.svc"],
    wantsRootPassword: true,
  });

function expectComplete(objects: ReadonlyMap<string, ApiObject>): void {
  const file = (name: string, key: string): string => atob(objects.get(`secrets/${name}`)?.data?.[key] ?? "");
  const { publicKey } = new X509Certificate(file("kv-ca", "ca.crt"));
  const member = new X509Certificate(file("kv-tls", "tls.crt"));
  const client = new X509Certificate(file("kv-client", "tls.crt"));
  expect([member.verify(publicKey), client.verify(publicKey)]).toEqual([true, true]);
  expect([isPeerCertificate(member), isPeerCertificate(client)]).toEqual([true, false]);
  expect(member.checkHost("kv-7.kv-headless.storage.svc")).toBeDefined();
  expect(client.subject).toBe("CN=root");
  expect(file("kv", "etcd-root-password")).toHaveLength(36);
}

longTest("simultaneous runs agree on one CA, and a later one changes nothing", async () => {
  await using api = await mockApi();
  await Promise.all([run(api.access), run(api.access), run(api.access)]);
  expectComplete(api.objects);
  const before = new Map(api.objects);
  await run(api.access);
  expect(new Map(api.objects)).toEqual(before);
});

longTest.each(["kv", "kv-ca", "kv-tls"])(
  "a run completes one that has ended after the Secret %s",
  async (name) => {
    await using api = await mockApi();
    api.deliver = (response) =>
      api.objects.has(`secrets/${name}`) ? new Response("", { status: 504 }) : response;
    await expect(run(api.access)).rejects.toThrow("504");
    api.deliver = (response) => response;
    await run(api.access);
    expectComplete(api.objects);
  },
);

longTest("the CA may be kept elsewhere, but no second one signs a missing certificate", async () => {
  await using api = await mockApi();
  await run(api.access);
  api.objects.delete("secrets/kv-ca");
  await run(api.access);
  api.objects.delete("secrets/kv-tls");
  await expect(run(api.access)).rejects.toThrow("and so is its CA");
  expect(api.objects.has("secrets/kv-ca")).toBeFalse();
});
